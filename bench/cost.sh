#!/usr/bin/env bash
# Prints the cost of one operation, summed over three nodes: CPU time by component,
# then system calls, syncs and bytes. It needs root, perf, curl and an altmail
# program with its symbol table. RESULTS.md has results.
#
#   bench/cost.sh ./altmail-bench ./altmail deliver --mix text
#   bench/cost.sh ./altmail-bench ./altmail store -c 1
set -euo pipefail
bench=$1 bin=$2
shift 2
dir=$(mktemp -d)
trap 'wait; rm -rf "$dir"' EXIT
demo=(--demo --demo-dir "$dir/demo" --bin "$bin")
"$bench" deliver "${demo[@]}" --mix text --count 640 --warmup 0s >/dev/null
"$bench" "$@" "${demo[@]}" --duration 9s --json >"$dir/result" &
run=$!

# counters prints the nodes' read calls and write calls, the KiB that the machine sent
# to its disks, and the journal syncs. A process's own write_bytes is no use here: it
# counts a whole large folio for each small write.
counters() {
	{
		for p in ${pids//,/ }; do cat "/proc/$p/io"; done
		cat /proc/vmstat
		find "$dir/demo" -name admin.sock -exec curl -s --unix-socket {} http://node/metrics \;
	} | awk '{ n[$1] += $2 } END { printf "%.0f %.0f %.0f %.0f\n", n["syscr:"], n["syscw:"], n["pgpgout"], n["altmail_journal_syncs_total"] }'
}
syncs=0
until ((syncs > 1000)); do # the load has begun
	sleep 0.3
	kill -0 "$run"
	pids=$(pgrep -d, -f "serve --config $dir/") && read -r _ _ _ syncs < <(counters 2>/dev/null) || syncs=0
done
before="$(date +%s.%N) $(counters)"
perf record -q -g -F 1999 -p "$pids" -o "$dir/perf" -- sleep 6
after="$(date +%s.%N) $(counters)"
wait "$run"
field() { grep -oE "\"$1\": *[0-9.e-]+" "$dir/result" | head -1 | cut -d: -f2; }

# The innermost frame that matches a rule owns the sample.
perf script -i "$dir/perf" -F ip,sym | awk -v cpu="$(field server_seconds_per_op)" -v rate="$(field rate)" -v before="$before" -v after="$after" '
function rule(name, pattern) { names[++rules] = name; patterns[rules] = pattern }
BEGIN {
	RS = ""; FS = "\n"
	rule("compression", "klauspost/compress|crypto/seal[.](fold|compress)")
	rule("sealing", "chacha20|crypto/(seal|keyring|cryptfs)[.]")
	rule("hashing", "sha256|crc32|xxhash")
	rule("TLS between nodes", "crypto/tls")
	rule("raft-boltdb", "bbolt|raft-boltdb")
	rule("Raft", "hashicorp/raft[.]|cluster/(group|logstore)")
	rule("journal", "cluster/journal")
	rule("calls between nodes", "cluster/transport")
	rule("body store", "mailstore/body")
	rule("Pebble", "cockroachdb/pebble/v2[.]")
	rule("commands and rows", "altmail/mailstore")
	rule("SMTP, IMAP, MIME", "altmail/frontend|go-smtp")
	rule("allocation, garbage collection", "runtime[.](mallocgc|gcBgMark|gcAssist|bgsweep|bgscavenge|newstack)")
	rule("scheduler", "runtime[.](schedule|mcall|sysmon|newproc|futex|ready)")
	rule("system calls: disk", "sys_(pwrite64|pread64|fdatasync|fsync)|ext4_file_write")
	rule("system calls: network", "sock_(write|read)_iter")
	rule("other", "^$")
}
{
	r = rules
	for (i = 1; i <= NF && r == rules; i++) {
		if (!($i in owner)) {
			for (k = 1; k < rules && $i !~ patterns[k]; k++);
			owner[$i] = k
		}
		r = owner[$i]
	}
	count[r]++
}
END {
	for (r = 1; r <= rules; r++) printf "%s, µs\t%.0f\n", names[r], 1e6 * cpu * count[r] / NR
	printf "total, µs\t%.0f\n", 1e6 * cpu
	split(before, a, " "); split(after, b, " ")
	ops = rate * (b[1] - a[1])
	printf "read calls\t%.1f\nwrite calls\t%.1f\n", (b[2] - a[2]) / ops, (b[3] - a[3]) / ops
	printf "KiB to disk\t%.1f\njournal syncs\t%.2f\n", (b[4] - a[4]) / ops, (b[5] - a[5]) / ops
}'
