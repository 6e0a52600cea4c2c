package server

import (
	"context"
	"time"

	"altmail.se/altmail/cluster/host/job"
	"altmail.se/altmail/frontend/admin"
	"altmail.se/altmail/frontend/admin/alert"
	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/frontend/domain/failover"
	"altmail.se/altmail/frontend/domain/publish"
	"altmail.se/altmail/frontend/provider/importjob"
	"altmail.se/altmail/frontend/provider/owndomain"
	"altmail.se/altmail/mailstore/upkeep"
)

// jobTable has all background jobs of a node. docs/design/jobs.md lists them too.
type jobTable struct {
	// node has the jobs that run for as long as the groups do.
	node []job.Job
	// service has those that run while the node serves clients. They end with sending, before the
	// node hands over its leadership.
	service []job.Job
}

// listJobs returns the table. A job without Every either sets its own pace, waits for Wake, or
// runs until it has succeeded once.
func (n *Node) listJobs(api *admin.Server) jobTable {
	driver := n.commit.NewDriver()
	provider := &domain.Rota{Monitor: n.dnsCheck}
	customers := &domain.Rota{Monitor: n.dnsCheck, Customers: true}
	ownDomains := &owndomain.Monitor{Service: owndomain.Service{Rules: n.provision}}
	addresses := &publish.AddressWriter{Publisher: n.publisher}
	keys := &publish.KeyWriter{Publisher: n.publisher}
	alerts, standby := n.newAlertMailers(api)

	var table jobTable
	table.node = []job.Job{{
		Name:    "settings",
		Purpose: "applies changed settings",
		Step:    job.NewStep(n.settings.Step),
		Wake:    n.settings.Wakeups(),
	}, {
		Name:    "data-check",
		Purpose: "checks that the data directory still exists",
		Step:    n.upkeep.WatchData(n.die),
		Every:   upkeep.DataCheckInterval,
	}, {
		Name:    "node-addresses",
		Purpose: "finds the other nodes when their addresses change",
		Step:    job.NewStep(n.locateMembers),
		Every:   10 * time.Second,
		Wake:    n.locator.Wakeups(),
		Gap:     time.Second,
	}, {
		Name:    "skipped-entries",
		Purpose: "records skipped log entries",
		Step:    n.brake.NewPublisher(n.provision.Closures.PauseAfterSkip, n.audit, n.log),
	}, {
		Name:    "pending-work",
		Purpose: "finishes deliveries between groups and purges deleted rows",
		Step:    driver.AdvanceGroups,
		Every:   2 * time.Second,
		Wake:    driver.GroupWakeups(),
		Limit:   30 * time.Minute,
	}, {
		Name:    "account-table",
		Purpose: "keeps the table of accounts in memory current",
		Step:    job.NewStep(n.lookup.UpdateTable),
		Every:   2 * time.Second,
	}, {
		Name:    "account-changes",
		Purpose: "finishes interrupted changes of accounts",
		Step:    driver.ScanAccounts,
		Every:   2 * time.Second,
		Wake:    driver.AccountWakeups(),
		When:    n.leadsDirectory,
		Reset:   driver.ForgetScans,
		Yields:  true,
	}, {
		Name:    "trace",
		Purpose: "stores refusals in the trace",
		Step:    n.trace.Step,
		Wake:    n.trace.Wakeups(),
	}, {
		Name:    "login-history",
		Purpose: "records logins",
		Step:    n.recorder.Step,
		Wake:    n.recorder.Wakeups(),
		Yields:  true,
	}, {
		Name:    "revoked-logins",
		Purpose: "ends connections whose password was removed",
		Step:    job.NewStep(n.kickRevoked),
		Every:   30 * time.Second,
	}, {
		Name:    "login-sharing",
		Purpose: "sends verified logins to the other nodes",
		Step:    job.NewStep(n.sharer.SendPasswords),
		Every:   2 * time.Second,
		Wake:    n.sharer.Wakeups(),
		Gap:     200 * time.Millisecond,
	}, {
		Name:    "login-expiry",
		Purpose: "removes outdated logins from memory",
		Step:    job.NewStep(n.expireLogins),
		Every:   30 * time.Second,
	}, {
		Name:    "search-index",
		Purpose: "keeps the search index current",
		Step:    n.indexer.Step,
		Wake:    n.indexer.Wakeups(),
		Gap:     2 * time.Second,
		Retry:   15 * time.Second,
		Limit:   time.Hour,
	}, {
		Name:    "searched-accounts",
		Purpose: "makes all nodes index the same accounts",
		Step:    n.upkeep.ShareSearchedAccounts(),
		Every:   2 * time.Second,
		Yields:  true,
	}, {
		Name:    "junk-checks",
		Purpose: "probes filters and blocklists",
		Step:    job.NewStep(n.junk.ProbeChecks),
		Every:   10 * time.Second,
		Wake:    n.junk.ProbeWakeups(),
		Limit:   30 * time.Minute,
	}, {
		Name:    "junk-training",
		Purpose: "trains rspamd, and renews its classifier",
		Step:    n.junk.TrainClassifier,
		Every:   2 * time.Second,
		Retry:   250 * time.Millisecond, // spam passes until an empty filter is noticed
		Wake:    n.junk.TrainingWakeups(),
		When:    n.junk.HasTrainer,
	}, {
		Name:    "root-keys",
		Purpose: "fetches and rotates root keys",
		Step:    job.NewStep(n.keys.Step),
		Every:   2 * time.Second,
		Wake:    n.keys.Wakeups(),
	}, {
		Name:    "reseal",
		Purpose: "encrypts mail again after a theft",
		Step:    job.NewStep(driver.ResealAfterTheft),
		Every:   5 * time.Second,
		When:    n.leadsDirectory,
		Retry:   5 * time.Second,
	}, {
		Name:    "unlock-receipt",
		Purpose: "notes where the unlock key can be fetched",
		Step:    job.NewStep(n.unlock.RefreshReceipt),
		Every:   time.Minute,
	}, {
		Name:    "node-certificate",
		Purpose: "renews the certificate between nodes",
		Step:    job.NewStep(n.renewCertificate),
		Every:   time.Hour,
	}, {
		Name:    "mail-certificate",
		Purpose: "reloads the certificate for mail clients",
		Step:    job.NewStep(n.cert.Reload),
		Every:   time.Minute,
		Wake:    n.reloadCert,
	}, {
		Name:    "acme",
		Purpose: "orders certificates",
		Step:    n.acme.Step,
		Wake:    n.acme.Wakeups(),
		Gap:     100 * time.Millisecond,
		Reset:   n.acme.StopOrders,
	}, {
		Name:    "disk-reports",
		Purpose: "asks the other nodes for their free space",
		Step:    n.bodies.AskReports,
	}, {
		Name:    "reclaim",
		Purpose: "erases deleted messages",
		Step:    n.bodies.ReclaimAll,
		Wake:    n.bodies.Wakeups(),
		Limit:   2 * time.Hour,
	}, {
		Name:    "erase-logs",
		Purpose: "erases deleted mail from the logs",
		Step:    n.upkeep.ScheduleLogErasure(),
		Limit:   time.Hour,
	}, {
		Name:    "erase-files",
		Purpose: "erases deleted mail from the state and the search index",
		Step:    n.upkeep.ScheduleFileErasure(),
		Limit:   48 * time.Hour, // the compaction of the state reports no progress
	}, {
		Name:    "purge-check",
		Purpose: "checks that deleted rows are gone",
		Step:    n.upkeep.SchedulePurgeCheck(),
	}, {
		Name:    "verify-state",
		Purpose: "verifies the state after a start",
		Step:    job.NewStep(n.upkeep.VerifyState),
		Retry:   time.Minute,
	}, {
		Name:    "scrub",
		Purpose: "verifies the disk every week",
		Step:    n.upkeep.ScheduleScrub(),
		Limit:   7 * time.Hour,
		Yields:  true,
	}, {
		Name:    "damage-records",
		Purpose: "records damage in the audit log",
		Step:    n.recordDamage,
		Wake:    n.damage.Wakeups(),
	}, {
		Name:    "limits",
		Purpose: "watches the limits of time and memory",
		Step:    job.NewStep(n.upkeep.CheckLimits),
		Every:   time.Minute,
	}, {
		Name:    "bucket-watch",
		Purpose: "probes the bucket",
		Step:    n.offload.Watch.Step,
		Wake:    n.offload.Watch.Wakeups(),
		Gap:     time.Second,
		Limit:   30 * time.Minute,
	}, {
		Name:    "bucket-move",
		Purpose: "moves old mail to and from the bucket",
		Step:    n.offload.Move.Step,
		Wake:    n.offload.Move.Wakeups(),
		Gap:     time.Second,
		Limit:   2 * time.Hour,
	}, {
		Name:    "bucket-sweep",
		Purpose: "erases deleted mail from the bucket",
		Step:    n.offload.Sweep.Step,
		Wake:    n.offload.Sweep.Wakeups(),
		Gap:     time.Second,
		Limit:   2 * time.Hour,
	}}

	table.service = []job.Job{{
		Name:    "account-sweep",
		Purpose: "sends reminders, applies payments and erases closed accounts",
		Step:    n.sweeper.Step,
		Every:   time.Second,
		When:    n.maySweepAccounts,
		Reset:   n.sweeper.ForgetSchedule,
		Yields:  true,
	}, {
		Name:    "heartbeat",
		Purpose: "records that the cluster is in service",
		Step:    job.NewStep(n.sweeper.RenewHeartbeat),
		Every:   time.Minute,
		When:    n.maySweepAccounts,
	}, {
		Name:    "quota-warnings",
		Purpose: "mails users whose accounts are nearly full",
		Step:    n.sweeper.WatchQuotas,
		Every:   2 * time.Second,
		When:    n.maySweepAccounts,
		Reset:   n.sweeper.ForgetQuotas,
		Yields:  true,
	}, {
		Name:    "quota-deferrals",
		Purpose: "mails users whose accounts are full",
		Step:    n.sweeper.AnnounceDeferrals,
		Every:   2 * time.Second,
	}, {
		Name:    "folder-expiry",
		Purpose: "expunges old mail from Trash and Junk",
		Step:    n.sweeper.ExpireFolders,
		Every:   2 * time.Second,
		When:    n.maySweepAccounts,
		Reset:   n.sweeper.ForgetExpiries,
		Yields:  true,
	}, {
		Name:    importjob.JobName,
		Purpose: "copies customers' mail from other servers",
		Step:    job.NewStep(n.imports.Step),
		Every:   time.Second,
		When:    n.leadsDirectory,
		Reset:   n.imports.StopTurns,
		Yields:  true,
	}, {
		Name:    "dns-members",
		Purpose: "records the nodes' public addresses",
		Step:    n.dnsCheck.RecordMembers,
		Every:   time.Second,
		When:    n.leadsDirectory,
	}, {
		Name:    "dns-provider",
		Purpose: "checks the provider's DNS records",
		Step:    provider.CheckNext,
		Every:   time.Second,
		When:    n.leadsDirectory,
		Reset:   provider.ForgetSchedules,
	}, {
		Name:    "dns-customers",
		Purpose: "checks the customers' DNS records",
		Step:    customers.CheckNext,
		Every:   time.Second,
		When:    n.leadsDirectory,
		Reset:   customers.ForgetSchedules,
		Yields:  true,
	}, {
		Name:    "own-domains",
		Purpose: "follows the proofs and MX records of the domains that customers have added",
		Step:    ownDomains.Step,
		Every:   2 * time.Second,
		When:    n.leadsDirectory,
		Reset:   ownDomains.Reset,
		Yields:  true,
	}, {
		Name:    "dns-watch",
		Purpose: "observes which nodes belong in DNS",
		Step:    n.publisher.WatchNodes,
		Every:   failover.Interval,
	}, {
		Name:    "dns-addresses",
		Purpose: "takes nodes out of DNS and puts them back",
		Step:    addresses.Step,
		Every:   failover.Interval,
		Wake:    n.publisher.Wakeups(),
		When:    n.leadsDirectory,
		Reset:   addresses.ForgetPrimary,
	}, {
		Name:    "dns-keys",
		Purpose: "publishes keys in DNS and checks the secondaries",
		Step:    keys.Step,
		Every:   4 * time.Second,
		When:    n.leadsDirectory,
		Reset:   keys.ForgetPrimary,
	}, {
		Name:    "tls-reports",
		Purpose: "sends TLS reports",
		Step:    n.sender.reports.StepHourly,
		Every:   10 * time.Second,
		Limit:   time.Hour,
	}, {
		Name:    "dmarc-reports",
		Purpose: "sends DMARC reports",
		Step:    n.policy.reports.StepHourly,
		Every:   10 * time.Second,
		Limit:   time.Hour,
	}, {
		Name:    "sendmail-pickup",
		Purpose: "queues the mail that local programs have left",
		Step:    job.NewStep(n.spool.queueMail),
		Every:   5 * time.Second,
		When:    n.spool.exists,
	}, {
		Name:    "backup-period",
		Purpose: "begins to watch the age of backups",
		Step:    n.pulls.BeginPeriod,
	}, {
		Name:    alert.JobName,
		Purpose: "mails the status to provider.contact",
		Step:    alerts.Step,
		Every:   alert.Tick,
	}, {
		Name:    "alerts-standby",
		Purpose: "mails the status while the job alerts does not work",
		Step:    standby.Step,
		Every:   alert.Tick,
		When:    n.needsStandby,
		Reset:   standby.ForgetStatus,
	}}
	return table
}

// connectJobs completes the runner of the jobs.
func (n *Node) connectJobs() error {
	n.jobs.Log = n.log
	n.jobs.IsBusy = n.throttle.Crowd.IsPresent
	n.jobs.CheckCluster = func(ctx context.Context) error {
		if err := n.probeDisk(ctx); err != nil {
			return err
		}
		return n.node.ProbeCommits(ctx)
	}
	return nil
}

func (n *Node) startNodeJobs(jobs []job.Job) {
	done := n.jobs.Start(n.ctx, jobs...)
	n.bg.Go(func() { <-done })
}

// startServiceJobs starts jobs that end with sending. One that hangs does not keep the node from
// handing over its leadership.
func (n *Node) startServiceJobs(jobs []job.Job) {
	done := n.jobs.Start(n.sender.ctx, jobs...)
	n.bg.Go(func() { <-done })
	n.sender.running.Go(func() {
		<-n.sender.ctx.Done()
		select {
		case <-done:
		case <-time.After(drainTime):
			n.log.Warn("a background job has not ended; the node stops without it")
		}
		n.flushReports()
	})
}

func (n *Node) kickRevoked(ctx context.Context) error {
	return n.conns.KickRevoked(ctx, n.lookup)
}

func (n *Node) expireLogins(ctx context.Context) error {
	return n.auth.ExpirePasswords(ctx, n.conns.ListIdentities())
}
