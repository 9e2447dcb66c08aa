# Installs the .rpm, verifies its files, installs it again as an upgrade does, and removes it. packages.sh runs it with the
# cgroup of this test's containers.
set -eu
# `warren-agent reset`, which the package runs before its removal, removes this cgroup.
export WARREN_CGROUP_PARENT="$1"
fail() {
    echo "$*"
    exit 1
}
# rpm only warns if a script of the package fails. It does not know this machine's packages, so it checks no dependencies.
manage() {
    said=$(rpm "$@" --nodeps 2>&1) || fail "rpm $*: $said"
    case $said in *warning:* | *error:*) fail "rpm $*: $said" ;; esac
}

manage --install /mnt/warren.rpm
manage --verify warren
for program in warren warren-agent warren-ingress warren-manager; do
    test "$(stat --format %a:%U:%G "/usr/bin/$program")" = 755:root:root || fail "$program has other permissions"
    "$program" --version
done
unusual=$(rpm --query --list warren | xargs stat --format "%a %n" | grep -v -e "^755 " -e "^644 ") || true
test "$unusual" = "700 /etc/warren/follow" || fail "unusual permissions: $unusual"

manage --upgrade --replacepkgs /mnt/warren.rpm
case $said in *"removed containers"*) fail "an upgrade resets the agent" ;; esac
manage --verify warren

manage --erase warren
case $said in *"removed containers"*) ;; *) fail "the removal does not reset the agent: $said" ;; esac
