#!/usr/bin/env bash
# In rspamd 3.4, setting a classifier's min_prob_strength silences the classifier, even at 0.05,
# which is the default. "rspamadm confighelp" lists the option, and lessons still succeed.
#
# The parser stores the number in the field of min_token_hits, so that no token has enough hits.
#
# Output seen for a message like those that were learned as spam:
#   no option: BAYES_SPAM
#   min_prob_strength = 0.05: no verdict
#
# It needs Debian 12 with curl and the libraries of rspamd and Redis, and fails if the behaviour
# changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq rspamd=3.4-1 redis-tools=5:7.0.15-1~deb12u10 2>/dev/null
for package in *.deb; do dpkg -x "$package" tree; done
ln -s tree/usr/bin/redis-check-rdb redis-server # Debian has one program for both
./redis-server --port 0 --unixsocket "$dir/redis.sock" --save '' >/dev/null &
share=$dir/tree/usr/share/rspamd

# post sends a message with the words of a vocabulary to a path of the controller.
post() {
	printf 'Subject: hello\n\n%s number%s\n' "$(echo "$2"{a..z})" "$3" |
		curl -sf --unix-socket "$socket" --data-binary @- "http://localhost/$1"
}

db=0
for option in '' 'min_prob_strength = 0.05'; do
	db=$((db + 1))
	socket=$dir/controller$db.sock
	cat >"conf$db" <<CONF
options { filters = ""; disable_hyperscan = true; tempdir = "$dir"; url_tld = "$share/effective_tld_names.dat"; }
lang_detection { languages = "$dir/none"; }
logging { type = "console"; level = "error"; }
actions { add_header = 6; }
group "statistics" { symbols { BAYES_SPAM { weight = 5; } BAYES_HAM { weight = -3; } } }
classifier "bayes" {
	backend = "redis"; servers = "$dir/redis.sock"; db = "$db"; timeout = 30s; new_schema = true;
	min_learns = 5;
	tokenizer { name = "osb"; }
	statfile { symbol = "BAYES_HAM"; spam = false; }
	statfile { symbol = "BAYES_SPAM"; spam = true; }
	$option
}
worker "controller" { bind_socket = "$socket"; count = 1; }
CONF
	LD_LIBRARY_PATH=$dir/tree/usr/lib/rspamd tree/usr/bin/rspamd --no-fork --insecure -c "conf$db" \
		--var=DBDIR="$dir" --var=RUNDIR="$dir" --var=LUALIBDIR="$share/lualib" >"log$db" 2>&1 &
	curl -sf --retry 30 --retry-delay 1 --retry-all-errors --unix-socket "$socket" http://localhost/ping >/dev/null
	for i in {1..5}; do
		post learnspam offer "$i" >/dev/null
		post learnham minutes "$i" >/dev/null
	done
	answer=$(post checkv2 offer 6)
	echo "${option:-no option}: $(grep -o 'BAYES_[A-Z]*' <<<"$answer" | sort -u || echo no verdict)" | tee -a got
done
diff - got <<'WANT'
no option: BAYES_SPAM
min_prob_strength = 0.05: no verdict
WANT
