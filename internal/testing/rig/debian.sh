#!/bin/sh
# debian.sh DIR RELEASE PACKAGE PROGRAM unpacks a package into DIR, and writes DIR/packages/PACKAGE/PROGRAM.
set -eu
dir=$1 release=$2 package=$3 program=$4
root=$dir/packages/$package
mkdir -p "$dir/lists/partial" "$dir/archives/partial" "$root"
cd "$dir"
exec 9>lock
flock 9
[ ! -x "$root/$program" ] || exit 0

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
[ -n "$mirror" ] || { echo "apt has no mirror of Debian: run apt-get update"; exit 1; }
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $release main" >sources.list
: >status
get() {
	apt-get -qq -o APT::Sandbox::User="$(id -un)" -o Dir::Etc::sourcelist="$dir/sources.list" -o Dir::Etc::sourceparts=- \
		-o Dir::State::lists="$dir/lists" -o Dir::State::status="$dir/status" -o Dir::Cache="$dir" "$@"
}
get update
get install -y --download-only --no-install-recommends "$package"
for file in archives/*.deb; do
	dpkg -x "$file" "$root"
	rm "$file"
done

# The programs of PostgreSQL in /usr/bin are scripts that select a version.
for binary in "$root"/usr/lib/*/*/bin/"$program" "$root"/usr/*bin/"$program"; do
	[ ! -x "$binary" ] || break
done

# With --argv0, programs that execute themselves again for a reload run this wrapper.
loader=$(ls "$root"/usr/lib/*-linux-gnu/ld-linux-*)
cat >"$root/$program" <<WRAPPER
#!/bin/sh
exec "$loader" --argv0 "\$0" --library-path "$(dirname "$loader")" "$binary" "\$@"
WRAPPER
chmod +x "$root/$program"
