#!/usr/bin/env bash
# Debian 12's podman 4.3.1 cannot load its own saved image after gzip, and calls the archive damaged.
#
# podman-load(1) reads an archive of podman save, and the format's reader detects compression, as
# docker load does. The same file loads after xz, or through gunzip.
#
# Output seen:
#   plain: loaded
#   gzip: docker-archive: loading tar component manifest.json: unexpected EOF
#   gunzip: loaded
#   xz: loaded
#
# It needs root on Debian 12 with the dependencies of podman, and fails if the behaviour changes.
set -euo pipefail
version=4.3.1+ds1-8+deb12u1+b3
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq podman="$version" 2>/dev/null
dpkg -x podman_*.deb package
podman() {
	package/usr/bin/podman --root "$dir/root" --runroot "$dir/run" --tmpdir "$dir/tmp" --storage-driver vfs \
		--cgroup-manager cgroupfs --events-backend none "$@"
}

echo hello >file
tar -cf layer.tar file
podman import --quiet layer.tar hello >/dev/null
podman save --quiet --output image.tar hello
gzip --keep image.tar
xz --keep image.tar

load() {
	if podman load --quiet "$@" >log 2>&1; then echo loaded; else grep -o 'docker-archive: .*' log; fi
}
{
	echo "plain: $(load --input image.tar)"
	echo "gzip: $(load --input image.tar.gz)"
	echo "gunzip: $(gunzip <image.tar.gz | load)"
	echo "xz: $(load --input image.tar.xz)"
} | tee got
diff - got <<'WANT'
plain: loaded
gzip: docker-archive: loading tar component manifest.json: unexpected EOF
gunzip: loaded
xz: loaded
WANT
