# The options in which altmail's rspamd differs from that of the package.

# Without this, rspamd may stop at the threshold, before the classifier has seen a message.
check_all_filters = true;

# The history has Message-IDs and senders. rspamd 3.4 needs at least one row.
history_rows = 1;
history_file = "/dev/null";

# The only files on disk are the compiled rules and lists of rspamd's package. They save ten seconds
# at each start.
hs_cache_dir = "$CACHEDIR/";
tempdir = "$DBDIR";

# The module dkim is left out.
filters = "chartable,regexp,fuzzy_check";

# No module asks DNS, but rspamd wants a resolver that it can reach without a network.
dns {
	nameserver = ["127.0.0.1"];
}
