# shellcheck shell=sh
# The commands that open the portal, and plant and mend its faults. $FILES is this directory, $GITEA the path of that program,
# and $ORIGIN the address of the ingress.
#
#   front (nginx) -- blog (WordPress on php-fpm) -- mysql (MariaDB)
#                 -- wiki (DokuWiki on php-fpm)
#                 -- lists (HyperKitty on uWSGI) -- postgres (TLS), cache (Redis), queue (Redis) -- worker -- mailman
#                 -- git (Gitea) -- postgres (TLS), hooks (webhook)
#                 -- gateway (HAProxy) -- rates (nginx with TLS, as somebody else's API)
#                 -- events (Nchan, for long polls)
#
# postman, editor and ticker make steady work for lists, git and events.

# node NUMBER: prints the hostname of the first or the second machine.
node() { warren node ls --format json | sed -n 's/.*"hostname": "\([^"]*\)".*/\1/p' | sort -u | sed -n "$1p"; }

# launch SERVICE NODE SCRIPT [OPTION...]: creates a service that runs a script, with the programs of the machine's own /usr.
launch() {
    name=$1 hostname=$(node "$2") script=$3
    shift 3
    warren service create "$name" "$@" --image "$IMAGE" --constraint "node.hostname==$hostname" --user demo --init \
        --env PATH=/usr/bin:/usr/sbin:/bin --env HOME=/tmp --stop-timeout 3s --drain-delay 1s --mount "$FILES:/portal:ro" \
        --mount /usr:/usr:ro --mount /usr/lib:/lib:ro --mount /usr/lib64:/lib64:ro -- sh -ec "$script"
}

# create SERVICE NODE [OPTION...]: creates a service of start.sh.
create() {
    name=$1 number=$2
    shift 2
    launch "$name" "$number" "exec sh /portal/start.sh $name" "$@"
}

# schedule JOB CRON SCRIPT
schedule() {
    warren job run --name "$1" --schedule "$2" --user demo --secret source=password,env=PASSWORD --env PATH=/usr/bin:/bin \
        --mount /usr:/usr:ro --mount /usr/lib:/lib:ro --mount /usr/lib64:/lib64:ro "$IMAGE" -- sh -ec "$3"
}

ready() { for service; do warren service wait "$service" --timeout 150 --stable 1; done; }
remove() { warren service rm "$@" --wait; }

open_site() {
    authority=$(mktemp -d)
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=portal -keyout "$authority/key" -out "$authority/ca"
    warren config create ca "$authority/ca"
    warren secret create ca-key "$authority/key"
    rm -r "$authority"
    warren config create front "$FILES/config/front.conf"
    printf right | warren secret create password -
    for volume in mysql postgres git; do warren volume create $volume; done

    password=--secret=source=password,env=PASSWORD port=--publish=target
    create postgres 1 $port=5432 $password --config ca --secret ca-key --mount postgres:/data
    create mysql 2 $port=3306 $password --mount mysql:/data
    create cache 1 $port=6379 --mount type=tmpfs,target=/data,size=16M,mode=1777
    create queue 1 $port=6379 --mount type=tmpfs,target=/data,size=16M,mode=1777
    create mailman 2 $port=8001 $password
    create hooks 2 $port=9000
    create rates 2 $port=443 --config ca --secret ca-key
    create events 1 $port=80 --mount type=tmpfs,target=/var/lib/nginx,mode=1777
    create wiki 1 $port=9000 --replicas 2 --mount /etc/dokuwiki:/etc/dokuwiki:ro \
        --mount "$FILES/config/wiki.php:/etc/dokuwiki/local.php:ro" --mount /var/lib/dokuwiki/lib:/var/lib/dokuwiki/lib:ro
    create gateway 1 $port=80 --config ca --depends-on rates
    create blog 1 $port=9000 $password --depends-on mysql
    create git 1 $port=3000 $password --config ca --depends-on postgres --mount git:/data --mount "$GITEA:/opt/gitea:ro"
    create lists 1 $port=8000 $password --config ca --env DATABASE_HOST=postgres --depends-on postgres --depends-on cache
    create worker 1 $password --config ca --env DATABASE_HOST=postgres --depends-on lists --depends-on queue --depends-on mailman
    ready blog wiki git lists gateway events hooks
    create front 1 $port=80 --config front
    token=$(inside git-1 'cat /data/token')
    printf %s "$token" | warren secret create token -
    ready front worker
    create postman 2 $password
    create editor 2 --secret source=token,env=API_TOKEN
    create ticker 1
    warren ingress create portal --service front --port 80
    ready postman editor ticker
}

# browse SECONDS PATHS [OPTION...]: asks the ingress for the paths of a pattern of curl, one after the other, and gives up after a time.
browse() {
    patience=$1 paths=$2
    shift 2
    timeout "$patience" curl -sS --noproxy '*' "$@" "$ORIGIN$paths" >/dev/null || [ $? = 124 ]
}

# commit FILE SIZE: adds a file of random bytes to the repository.
commit() {
    inside editor-1 "(printf '{\"content\": \"'; head -c $2 /dev/urandom | base64 -w 0; printf '\"}') |
        curl -fsS -o /dev/null -H \"Authorization: token \$API_TOKEN\" --json @- http://git:3000/api/v1/repos/team/site/contents/$1"
}

# inside CONTAINER SCRIPT
inside() { warren container exec "$1" -- sh -ec "$2"; }

# process CONTAINER: prints the ID of its first process, which passes signals on to the server.
process() { warren container inspect "$1" --format json | sed -n 's/.*"pid": \([0-9]*\).*/\1/p'; }

# processes CONTAINER: prints the IDs of all its processes.
processes() { pgrep --ns "$(process "$1")" --nslist pid; }

# signal CONTAINER SIGNAL: sends it to all its processes.
signal() { processes "$1" | xargs kill -s "$2"; }

# pin CONTAINER CORES: lets its processes run only on those.
pin() { for id in $(processes "$1"); do taskset --all-tasks --cpu-list --pid "$2" "$id" || true; done; }

# postgres DATABASE STATEMENT
postgres() { warren container exec postgres-1 -- /usr/lib/postgresql/15/bin/psql -X -h /tmp -U postgres "$1" -c "$2"; }
maria() { warren container exec mysql-1 -- mariadb --no-defaults --socket /tmp/socket --user root blog -e "$1"; }
redis() { inside "$1" "redis-cli $2"; }

# drop PROCESS MATCH: drops the packets that reach the network namespace of a process, and match.
drop() { nsenter --net --target "$1" nft "table inet fault { chain in { type filter hook input priority -10; $2 drop; }; }"; }
pass() { nsenter --net --target "$1" nft delete table inet fault; }

# machine CONTAINER: prints the ID of a process in the network namespace of its machine.
machine() { ps -o ppid= -p "$(process "$1")" | tr -d ' '; }
