package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/smtp/junk"
)

const (
	// filterWorker and filterController are the sockets of deploy/altmail-rspamd.socket.
	filterWorker     = "unix:/run/altmail-filter/worker.sock"
	filterController = "unix:/run/altmail-filter/controller.sock"
	// filterWait is how long rspamd may take to start. The first time, it compiles its lists.
	filterWait = 3 * time.Minute

	imageFilterAdvice = "the container image has no rspamd, so connect one of the host, as docs/container.md shows"
)

// FilterResult is the outcome of RunFilter. Fields are only added.
type FilterResult struct {
	// Node is the node at which the filter has passed its test.
	Node string `json:"node"`
	// Warnings name the nodes at which the settings have no effect.
	Warnings []string `json:"warnings"`
}

// RunFilter starts and tests the spam filter of a running node, and then makes the whole cluster use
// ours. Of the exported fields, it needs only Packaged, InImage and Progress. Its errors carry an exit code.
func (s *Setup) RunFilter(ctx context.Context, file *config.Config) (_ *FilterResult, err error) {
	s.cfg = file
	s.result = Result{Warnings: []string{}}
	s.admin, err = adminclient.Dial(file.AdminSocket())
	if err != nil {
		return nil, err
	}
	current, err := s.fetchConfig(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.connectFilter(ctx, current.Junk); err != nil {
		return nil, err
	}
	return &FilterResult{Node: file.Name, Warnings: s.result.Warnings}, nil
}

// prepareFilter is the step of Run for the spam filter. Only a new cluster gets one, because the
// operator of an older one may have turned it off. A failure is a warning, since the node runs without it.
func (s *Setup) prepareFilter(ctx context.Context, settings config.Junk, isNewCluster bool) {
	var err error
	switch {
	case settings.Rspamd == filterWorker:
		err = s.startFilter(ctx)
	case len(settings.Peers()) > 0:
		s.reportStep("the settings name a mail filter of your own, which stays as it is")
	case s.InImage:
		s.addWarning("the cluster has no spam filter; %s", imageFilterAdvice)
	case isNewCluster:
		err = s.connectFilter(ctx, settings)
	default:
		s.reportStep("the cluster has no spam filter; altmail filter setup adds it")
	}
	if err == nil {
		return
	}
	if settings.Rspamd != "" && settings.OnFailure == "defer" {
		s.addWarning("this node defers all incoming mail, because it has no working spam filter: %v", err)
		return
	}
	s.addWarning("this node has no working spam filter: %v", err)
}

// connectFilter points the cluster's settings to our filter, once that works on this host. On the
// other hosts, the node's first connection starts it.
func (s *Setup) connectFilter(ctx context.Context, settings config.Junk) error {
	if err := checkFilterSettings(settings); err != nil {
		return err
	}
	if err := s.startFilter(ctx); err != nil {
		return err
	}
	values := map[string]string{"junk.rspamd": filterWorker, "junk.rspamd_controller": filterController}
	r, err := s.admin.SetSettings(ctx, &adminpb.SetSettingsRequest{Values: values})
	if err != nil {
		return err
	}
	for _, obstacle := range r.Obstacles {
		s.addWarning("%s", obstacle)
	}
	return nil
}

// checkFilterSettings returns an error if our filter would replace the operator's, or could stop mail.
func checkFilterSettings(settings config.Junk) error {
	hasOwnWorker := settings.Rspamd != "" && settings.Rspamd != filterWorker
	hasOwnController := settings.RspamdController != "" && settings.RspamdController != filterController
	if hasOwnWorker || hasOwnController {
		return exit.Errorf(exit.Config, "the settings name an rspamd of your own; to replace it, first run "+
			"altmail config unset junk.rspamd junk.rspamd_controller, and remove both from the nodes' files")
	}
	if settings.Rspamd == "" && settings.OnFailure == "defer" {
		return exit.Errorf(exit.Config, "a node that lacks the filter would defer all mail; "+
			"set junk.on_failure to accept, run altmail filter setup, and set it back when the status is good")
	}
	return nil
}

// checkFilterHost returns an error unless this host can run our filter.
func (s *Setup) checkFilterHost() error {
	if s.InImage {
		return exit.Errorf(exit.Config, imageFilterAdvice)
	}
	if !s.Packaged || !runsSystemd() {
		return exit.Errorf(exit.Config, "altmail's own filter needs a node that its systemd unit runs; "+
			"connect an rspamd of your own, as docs/filtering.md shows")
	}
	if os.Geteuid() != 0 {
		return exit.Errorf(exit.NotAllowed, "run altmail filter setup as root")
	}
	for _, program := range []string{"/usr/bin/rspamd", "/usr/bin/redis-server"} {
		if _, err := os.Stat(program); err != nil {
			return exit.Errorf(exit.Config, "%w; run: apt install rspamd redis-server && altmail filter setup", err)
		}
	}
	return nil
}

// checkFilterAdditions returns an error if the filter's user cannot read the operator's configuration,
// which rspamd would skip in silence.
func checkFilterAdditions(ctx context.Context) error {
	const dir = "/etc/altmail-filter"
	if _, err := os.Stat(dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	find := exec.CommandContext(ctx, "runuser", "-u", "altmail-filter", "--", "find", dir, "!", "-readable")
	find.Dir = "/"
	unreadable, err := find.CombinedOutput()
	if len(unreadable) > 0 {
		return exit.Errorf(exit.Config, "the user altmail-filter cannot read all of %s; run: "+
			"chmod -R a+rX %[1]s && systemctl restart altmail-rspamd", dir)
	}
	return err
}

// startFilter starts this host's filter unless it runs, and proves that it judges and learns.
func (s *Setup) startFilter(ctx context.Context) error {
	const advice = "journalctl -u altmail-rspamd -u altmail-redis may say why; " +
		"then run: systemctl restart altmail-rspamd && altmail filter setup"
	if err := s.checkFilterHost(); err != nil {
		return err
	}
	if err := checkFilterAdditions(ctx); err != nil {
		return err
	}
	s.reportStep("rspamd and Redis are installed; their first start can take a minute")
	start := exec.CommandContext(ctx, "systemctl", "start", "altmail-redis.service", "altmail-rspamd.service")
	if out, err := start.CombinedOutput(); err != nil {
		return fmt.Errorf("start the filter: %w: %s; %s", err, strings.TrimSpace(string(out)), advice)
	}
	if err := awaitFilter(ctx); err != nil {
		return fmt.Errorf("%w; %s", err, advice)
	}
	s.reportStep("the spam filter has judged one test message and learned another")
	return nil
}

// awaitFilter tests the filter. It repeats a test that times out, because rspamd may still be starting.
func awaitFilter(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, filterWait)
	defer cancel()
	for {
		err := junk.ProveFilter(ctx, filterWorker, filterController, "")
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}
