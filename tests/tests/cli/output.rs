//! Snapshots of what each command prints: output, errors and exit codes, one file per command in `tests/output`. Review
//! the difference after changing a command.

use std::{borrow::Cow, collections::BTreeMap, fs, path::Path, process::Command};

use regex::{Captures, Regex};
use warren_tests::{Cli as _, Output, Registry, RegistryOptions, World, cluster::Manager, image_name, until};

/// Shell commands, run in this order. Lines that do not begin with `warren` appear in no snapshot.
const SESSION: &str = r#"
warren version
warren cluster info
warren cluster health
warren incident ls
warren incident inspect nothing
warren incident rm nothing
warren problems
warren problems --filter colour=red
warren cluster init --data-dir $DIRECTORY/new
warren cluster init --data-dir $DIRECTORY/new
warren cluster join
warren cluster join --token nonsense 127.0.0.1:7443
warren cluster token create --role worker
warren cluster token create --role cook
warren cluster token ls
warren cluster token rotate --role worker
warren cluster token rotate --role cook
warren cluster token ls --filter colour=red
warren cluster update --overlay wireguard
warren cluster update --overlay gre
warren cluster rm 7
warren cluster backup /nonexistent/backup
warren cluster backup $DIRECTORY/backup
warren cluster restore $DIRECTORY/backup --data-dir $DIRECTORY/new
warren cluster restore $DIRECTORY/backup --data-dir $DIRECTORY/restored
warren cluster recover --data-dir $DIRECTORY/new
warren cluster unlock
warren cluster unlock-key
warren cluster autolock maybe
warren cluster autolock on
warren cluster unlock-key
warren cluster autolock off
warren cluster ca rotate --help | head -1
warren operator create alice
warren operator create alice
warren operator ls
warren operator rm bob
warren operator ls --filter colour=red
warren login
warren login 127.0.0.1:7443 < /dev/null
warren logout
warren operator create carol > $DIRECTORY/login
cut -d' ' -f1 $DIRECTORY/login | cut -d= -f2 > $DIRECTORY/login-token
warren login $(cut -d' ' -f4 $DIRECTORY/login) < $DIRECTORY/login-token
warren logout
warren operator update carol --role deployer --stack blog --stack shop
warren operator update carol
warren operator create dave --role deployer
warren operator create dave --stack shop
warren operator create dave --reusable
warren operator whoami
warren operator rm carol
warren notifier create team --url http://127.0.0.1:9/secret --type slack --stack shop
warren notifier create team --url http://127.0.0.1:9/secret
warren notifier create phone --url ntfy.example/secret
warren notifier create phone --url http://127.0.0.1:9/secret --interval 1m
warren notifier ls
warren notifier ls --filter colour=red
warren notifier test team
warren notifier test --help | head -1
warren notifier rm team
warren notifier rm team
warren backup ls
warren backup inspect
warren backup run
warren backup cancel
warren backup restore
warren backup check
warren backup disable
printf s3cret > $DIRECTORY/password
warren backup enable --repository /srv/backup
warren backup enable --repository backup --password-file $DIRECTORY/password
warren backup enable --repository /srv/backup --password-file /dev/null
warren backup enable --schedule nightly
warren backup enable --keep-last 5000
warren completion tcsh
warren man $DIRECTORY
warren man /proc/pages

warren secret ls
printf s3cret > $DIRECTORY/key
warren secret create key $DIRECTORY/key
warren secret create key $DIRECTORY/key
warren secret create 'my key' $DIRECTORY/key
warren secret update key $DIRECTORY/key
warren secret update nothing $DIRECTORY/key
warren secret ls --filter colour=red
warren secret ls
warren secret inspect key
warren secret inspect nothing
warren config create motd $DIRECTORY/none
warren config create motd $DIRECTORY/key
warren config update motd $DIRECTORY/key
warren config ls
warren config inspect motd
warren config inspect nothing
warren config update nothing $DIRECTORY/key
warren config ls --filter colour=red
warren volume create data
warren volume create data
warren volume create share --driver nfs
warren volume ls
warren volume inspect data
warren volume inspect nothing
warren volume ls --filter colour=red

warren service create web --image $IMAGE --replicas 2 --secret key --mount type=volume,source=data,target=/data -- sh -c 'echo hello; sleep 1000' > $DIRECTORY/created
warren service wait web --timeout 60 2> $DIRECTORY/progress
warren service create web --image $IMAGE
warren service create Web_1 --image $IMAGE
warren service create web2 --image $IMAGE --secret nothing
warren service create web2 --image $IMAGE --limit-memory lots
warren service create web2
warren service create big --image $IMAGE --reserve-memory 900G
warren service create job --image $IMAGE --restart never -- sh -c 'sleep 1; exit 3'
timeout 100 warren service wait job; sleep 1.5
warren service ls
warren service ls --filter name=web --format json | head -3
warren service ls --filter colour=red
warren service ps web
warren service ps big
warren service ps job
warren service ps nothing
warren service inspect web
warren service inspect web --format yaml
warren service inspect nothing
warren service wait job
warren service wait big --timeout 1
warren service scale web many
warren service scale web 1 --wait
warren service update web --label tier=front --max-surge 50%
warren service update web --label-rm tier --reset updates
warren service update web --env-rm NOTHING
warren service promote web
warren service pause web
warren service resume web
warren service abort web
warren service restart nothing
warren service rebalance nothing
warren service history nothing
warren service rollback nothing
warren service logs web --tail 1 | sort
warren service logs nothing
warren why web
warren why big
warren why big --findings
warren why job
warren why nothing

warren container ls --service web
warren container inspect web-1
warren container inspect web-9
warren container exec web-1 -- echo hello
warren container exec web-1 -- nothing
warren container exec web-1 -- sh -c 'exit 5'
warren container cp $DIRECTORY/key web-1:/tmp/key
warren container cp web-1:/nothing $DIRECTORY/nothing
warren container logs web-1
warren container stats web-9
warren container kill web-9
warren container kill web-1 --signal CONT
warren container wait job-1
warren container wait web-9
warren container logs web-9
warren container ls --service nothing

warren node ls
warren node inspect node-1 --format json | head -4
warren node inspect nothing
warren node cordon node-1
warren node cordon node-1
warren node uncordon node-1
warren node cordon nothing
warren node uncordon nothing
warren node ls --filter colour=red
warren node label node-1 zone=eu
warren node label node-1 zone
warren node drain nothing
warren node rm node-1
warren node promote 7
warren node demote 1

warren apply -f $DIRECTORY/none.yaml
echo 'kind: Servant' > $DIRECTORY/a.yaml
warren apply -f $DIRECTORY/a.yaml
printf 'apiVersion: warren.io/v1\nkind: Service\nmetadata: {name: api}\nspec: {image: %s, replicas: 0}\n' $IMAGE > $DIRECTORY/b.yaml
warren apply -f $DIRECTORY/b.yaml
warren apply -f $DIRECTORY/b.yaml

warren image pull Nonsense:1:2 --containerd-socket $DIRECTORY/none.sock
warren image import $DIRECTORY/key --containerd-socket $CONTAINERD
warren image ls --containerd-socket $CONTAINERD
warren image ls --containerd-socket $DIRECTORY/none.sock
warren image rm nothing --containerd-socket $CONTAINERD
warren image import $DIRECTORY/demo.tar --name localhost/copy:1 --containerd-socket $CONTAINERD
warren image rm localhost/copy:1 --containerd-socket $CONTAINERD
warren image push $DIRECTORY/none.tar
warren image push nothing --from containerd --containerd-socket $CONTAINERD
warren image push $DIRECTORY/demo.tar --name localhost/pushed:1
warren image ls --cluster | sed -E 's/[0-9a-f]{12} +[a-z0-9]+/HASH  ARCHITECTURE/'
warren image ls --cluster --filter colour=red
warren image rm --cluster localhost/pushed:1 nothing
warren image pull $REGISTRY/demo:1 --containerd-socket $CONTAINERD
warren events --type service --format json | head -1
warren events --type colour
warren top --interval never
warren ui --session-ttl 0s
warren ui --assets /nonexistent
warren up --port 1

warren node drain node-1 --dry-run
warren node drain node-1
warren node drain node-1 --wait --timeout 60
warren node ls
warren node uncordon node-1

warren secret rm key
warren config rm motd
warren config rm motd
warren ingress ls
warren ingress create site --host www.example.com --path /shop --service web --port 80
warren ingress create site --host www.example.com --service web --port 80
warren ingress create other --service nothing --port 80
warren ingress create other --host '*.example.com' --service web --port 80 --auto-issue
warren ingress create other --service web --port 80 --allow-http
warren ingress ls
warren ingress pause site --for 1m
warren ingress pause site --for 1h
warren ingress ls
warren ingress resume site
warren ingress resume nothing
warren ingress ls --filter colour=red
warren ingress test https://www.example.com/shop/cart
warren ingress test www.example.com/other
echo '{apiVersion: warren.io/v1, kind: Ingress, metadata: {name: canary}, spec: {rules: [{host: www.example.com, paths: [{path: /shop, headers: {x-canary: "1"}, backends: [{service: web, port: 80, weight: 3}, {service: api, port: 80}]}]}]}}' > $DIRECTORY/c.yaml
warren apply -f $DIRECTORY/c.yaml
warren ingress ls
warren ingress test www.example.com:8080/shop --header x-canary:1
warren ingress update site --host shop.example --label tier=front
warren ingress update site --label tier=front
warren ingress update site --allow-http
warren ingress update canary --service web
warren ingress update nothing --port 8080
warren ingress inspect site
warren ingress inspect nothing
warren ingress rm site nothing
warren certificate create shop --cert $DIRECTORY/site.pem --key $DIRECTORY/site.key
warren certificate create shop --cert $DIRECTORY/site.pem --key $DIRECTORY/site.key
warren certificate create other
warren certificate create other --host '*.example.com'
warren certificate create other --cert $DIRECTORY/site.pem --key $DIRECTORY/site.pem
warren certificate ls
warren certificate inspect shop
warren certificate inspect nothing
warren certificate ls --filter colour=red
warren certificate update shop --label tier=front
warren certificate update shop --cert $DIRECTORY/site.pem --key $DIRECTORY/site.key --label tier=front
warren certificate update nothing --email admin@example.com
warren ingress create secure --host shop.example --service web --port 80 --certificate nothing
warren ingress create secure --host shop.example --service web --port 80 --certificate shop
warren ingress inspect secure
openssl req -x509 -newkey ed25519 -nodes -subj /CN=other.example -addext subjectAltName=DNS:other.example -keyout $DIRECTORY/other.key -out $DIRECTORY/other.pem 2>/dev/null
warren certificate update shop --cert $DIRECTORY/other.pem --key $DIRECTORY/other.key
warren ingress rm secure
warren certificate renew shop
warren certificate renew nothing
warren certificate rm shop
warren certificate rm nothing

warren volume rm data
warren volume rm nothing
warren service rm web nothing
warren service rebalance api
warren service history api --filter number=1
warren service rollback api --to 99
warren service restart api
warren service rm big job api --wait
warren job run --name check $IMAGE -- sh -c 'echo checking; exit 3'
warren job run --name check $IMAGE
warren job run --schedule nightly $IMAGE
warren job run --name report --schedule @yearly --time-zone Europe/Berlin $IMAGE -- echo done
warren job logs report
warren job start report
warren job start nothing
warren job logs report
warren job stop report
warren job stop report --run 7
warren job ls
warren job ls --filter colour=red
warren job inspect check
warren job inspect nothing
warren job rm check report nothing
warren secret rm key
warren volume create spare
warren volume backup spare $DIRECTORY/spare.tar
tar -cf - -C $DIRECTORY created | warren volume restore spare -
warren volume backup spare $DIRECTORY/spare.tar
warren volume restore spare $DIRECTORY/spare.tar
warren volume move spare nowhere
warren volume move spare $(warren volume inspect spare | sed -n 's/^ *node:* *//p')
warren volume adopt spare
warren volume rm spare

echo '{apiVersion: warren.io/v1, kind: Volume, metadata: {name: data}, spec: {}}' > $DIRECTORY/d.yaml
warren apply -f $DIRECTORY/b.yaml -f $DIRECTORY/d.yaml --stack shop --dry-run
warren apply -f $DIRECTORY/b.yaml -f $DIRECTORY/d.yaml --stack shop
sed -i 's/replicas: 0/replicas: 2, env: {MODE: fast}/' $DIRECTORY/b.yaml
warren apply -f $DIRECTORY/b.yaml --stack shop --prune --dry-run
warren service ls --all-stacks
warren stack ls --filter name=shop
warren stack ls --filter colour=red
warren stack inspect shop
warren stack inspect nothing
warren stack ps shop
warren stack ps nothing
warren stack logs shop
warren stack logs nothing
warren stack history shop
warren stack history nothing
warren stack rollback shop
warren stack rollback shop --to 1 --dry-run
warren export shop
warren export nothing
warren schema | grep -F '"$schema"'
warren stack rm shop --dry-run
warren delete -f $DIRECTORY/a.yaml
warren delete -f $DIRECTORY/b.yaml -f $DIRECTORY/d.yaml --stack shop
warren delete -f $DIRECTORY/b.yaml --stack shop
warren stack rm shop --volumes --wait
warren stack rm shop
warren stack rm

printf 'name: blog\nservices:\n  web: {image: $IMAGE, init: true, command: sh -c "echo hello; exec httpd -f", volumes: [data:/data]}\nvolumes: {data: {}}' > $DIRECTORY/blog.yaml
warren compose config -f $DIRECTORY/blog.yaml
warren compose config -f $DIRECTORY/blog.yaml nothing
warren compose up -f $DIRECTORY/blog.yaml --dry-run
warren compose up -f $DIRECTORY/blog.yaml --wait --timeout 300 2> $DIRECTORY/progress
warren compose up -f $DIRECTORY/blog.yaml nothing
warren compose ps -p blog
warren compose ps -p blog nothing
warren compose logs -p blog
warren compose logs -p blog nothing
warren compose ls
warren compose ls --filter name=blog
warren compose exec -p blog web echo hello
warren compose exec -p blog web
warren compose cp -p blog web:/etc/passwd $DIRECTORY
warren compose cp -p blog web:/etc/passwd -
warren compose run -f $DIRECTORY/blog.yaml --rm web echo hello 2> $DIRECTORY/progress
warren compose run -f $DIRECTORY/blog.yaml -p 80:80 web
warren compose build -f $DIRECTORY/blog.yaml
warren compose build -f $DIRECTORY/blog.yaml nothing
warren compose pull -f $DIRECTORY/blog.yaml --help | head -1
warren compose pull -f $DIRECTORY/blog.yaml nothing
warren compose stop -p blog -t 1
warren compose stop -p blog nothing
warren compose start -p blog
warren compose start -p nothing
warren compose restart -p blog
warren compose restart -p blog nothing
warren compose down -p blog nothing
warren compose down -p blog
warren compose down -p blog -v

warren --manager unix:///nonexistent/warren.sock service ls
warren --manager unix:///nonexistent/warren.sock cluster info
warren --manager unix:///nonexistent/warren.sock cluster health
warren --manager unix:///nonexistent/warren.sock cluster ca rotate

command warren cluster token create --role manager > $DIRECTORY/token
warren cluster join --token $(cat $DIRECTORY/token) $ADDRESS --data-dir $DIRECTORY/second
"#;

/// Commands for a cluster with a second manager. It is then stopped and started again, for [`WHILE_LOCKED`].
const WITH_TWO_MANAGERS: &str = r"
warren node demote 2
warren node promote 2
command warren node demote 2
command warren cluster autolock on
command warren cluster unlock-key > $DIRECTORY/unlock-key
";

/// Commands while the second manager is locked.
const WHILE_LOCKED: &str = r"
warren --manager unix://$DIRECTORY/second/w.sock cluster unlock < $DIRECTORY/unlock-key
command warren cluster autolock off
";

/// Commands while the first manager is stopped. The recovery changes only a copy of its data.
const WHILE_STOPPED: &str = r"
mkdir $DIRECTORY/copy; cp -a $DIRECTORY/manager $DIRECTORY/copy
warren cluster recover --data-dir $DIRECTORY/copy
warren cluster recover --data-dir $DIRECTORY/copy --force
";

/// The last commands.
const REMOVALS: &str = r"
warren compose follow https://git.example.com/shop.git?token=secret --once
warren node add root@192.0.2.1 --role owner
warren ui link
warren ui enable --host '*.example.com' --cert $DIRECTORY/site.pem --key $DIRECTORY/site.key
warren ui enable --host www.example.com --cert $DIRECTORY/site.pem --key $DIRECTORY/site.key
warren ui disable
warren sso enable --issuer http://id.example.com --client-id warren --rule 'admin if groups=ops'
warren sso inspect
warren sso disable
warren session ls
warren session rm nobody
warren cluster rm 2
warren node rm node-1 --force
";

/// Replaces values that differ between runs with placeholders.
struct Redaction(Vec<(Regex, &'static str)>);

impl Redaction {
    fn new(world: &World) -> Self {
        let directory = regex::escape(&world.directory.path().display().to_string());
        let host = format!(r"\b{}\b", regex::escape(&rustix::system::uname().nodename().to_string_lossy()));
        let rules = [
            (directory.as_str(), "DIRECTORY"),
            (host.as_str(), "HOST"),
            // Whether a container has to wait depends on the other tests.
            (r"\n\S+ in the last \S+:\n(   waits for .*\n)+", ""),
            (r"\d{4}-\d\d-\d\d[T ][0-9:.]+(Z| UTC)?", "TIME"),
            (r"WRN(KEY)?-[0-9A-Za-z-]{8,}", "TOKEN"),
            (r"(?m)^  version: \d+$", "  version: NUMBER"),
            (r"\b[0-9a-f]{32,}\b", "HASH"),
            (r"\b\d+\.\d+\.\d+ \([^)]*\)", "VERSION"),
            (r"\b(\d{1,3}\.){3}\d{1,3}(:\d+)?(/\d+)?", "ADDRESS"),
            (r"\b[0-9a-f]{1,4}(:[0-9a-f]{0,4}){3,7}(/\d+)?", "ADDRESS"),
            (r"\b\d+(\.\d+)? ?([KMGT]i?B|B)\b", "SIZE"),
            (r"\b\d+(\.\d+)?%", "PERCENT"),
            (r"\b\d+(\.\d+)? ?(ns|us|µs|ms|s|m|h|d)( ?\d+(ms|s|m|h))*( ago)?\b", "DURATION"),
            (r"\d+\.\d/\d+\.\d", "CPUS"),
            (r"(?m)^(pid|object version|version|log entries applied) .*$", "$1  NUMBER"),
            (r#"("(version|revision)": ?)"\d+""#, "${1}NUMBER"),
            (r"revision \d{2,}", "revision NUMBER"),
            (r"before-recovery-\d+", "before-recovery-TIME"),
            (r"entry \d+( of term \d+)?", "entry NUMBER"),
            (r"\b\d{4,} bytes", "BYTES"),
            // IDs without a digit, about one in fifty.
            (r"(?m)(^|  )[a-z]{12} {2,}", "${1}ID  "),
            (r"@(\S+) [a-z]{12} \|", "@$1 ID |"),
            (r"(?m)(\S) {2,}", "$1  "),
            (r"(?m) +$", ""),
        ];
        Self(rules.map(|(rule, word)| (Regex::new(rule).expect("a rule"), word)).into())
    }

    fn of(&self, text: &str) -> String {
        let ids = Regex::new(r"\b([0-9a-z]{25}|[0-9a-z]{12})\b").expect("a rule");
        let id = |found: &Captures<'_>| match found[0].contains(|letter: char| letter.is_ascii_digit()) {
            true => "ID".to_owned(),
            false => found[0].to_owned(),
        };
        let text = ids.replace_all(text, id);
        self.0
            .iter()
            .fold(text, |text, (rule, word)| Cow::Owned(rule.replace_all(&text, *word).into_owned()))
            .into_owned()
    }
}

/// Returns the snapshot that a line belongs to: the longest command that it begins with.
fn page<'a>(line: &str, commands: &'a [String]) -> &'a str {
    let words: Vec<_> =
        line.split(' ').filter(|word| !word.starts_with("--manager") && !word.starts_with("unix:")).collect();
    let name = |count: usize| words[..count].join("-");
    let found =
        (1..=words.len().min(4)).rev().find_map(|count| commands.iter().find(|command| **command == name(count)));
    found.unwrap_or_else(|| panic!("there is no such command: {line}"))
}

/// Builds the command for a line of a session.
fn shell(world: &World, line: &str) -> Command {
    let warren = World::binary("warren");
    let programs = Path::new(warren.get_program()).parent().expect("a directory").display();
    let mut shell = Command::new("sh");
    for (variable, value) in warren.get_envs() {
        match value {
            Some(value) => shell.env(variable, value),
            None => shell.env_remove(variable),
        };
    }
    shell
        .args(["-c", line])
        .env("PATH", format!("{programs}:/usr/sbin:/usr/bin:/sbin:/bin"))
        .env("WARREN_MANAGER", world.manager_address())
        .env("HOME", world.directory.path())
        .env("DIRECTORY", world.directory.path())
        .env("CONTAINERD", world.containerd_socket())
        .env("ADDRESS", format!("127.0.0.1:{}", world.api_port))
        .env("IMAGE", image_name());
    shell
}

#[test]
fn command_output_matches_the_reviewed_snapshots() {
    let mut world = World::with_warren("output");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let helps = fs::read_dir(root.join("../warren-cli/help")).expect("the pages of help");
    let names =
        helps.map(|page| page.expect("readable").path().file_stem().expect("a name").to_string_lossy().into_owned());
    // The other programs are daemons, whose output is their log.
    let is_service = |name: &String| name.starts_with("warren-agent") || name.starts_with("warren-manager");
    let commands: Vec<_> = names.filter(|name| !is_service(name)).collect();
    let redaction = Redaction::new(&world);
    let hosts = ["www.example.com", "shop.example"].map(str::to_owned);
    let made = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
    fs::write(world.path("site.pem"), made.cert.pem()).expect("writable");
    fs::write(world.path("site.key"), made.signing_key.serialize_pem()).expect("writable");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let _ = registry.push(&world.path("demo.tar"), "demo", "1", |_| {});
    let mut pages = BTreeMap::<_, String>::new();
    let mut run = |world: &World, lines: &str| {
        for line in lines.lines().filter(|line| !line.is_empty()) {
            let output = World::run(shell(world, line).env("REGISTRY", &registry.host));
            if line.starts_with("warren ") {
                let code = if output.code == 0 { String::new() } else { format!("[exit code {}]\n", output.code) };
                let text =
                    format!("$ {line}\n{}{}{code}\n", redaction.of(&output.stdout), redaction.of(&output.stderr));
                pages.entry(page(line, &commands)).or_default().push_str(&text);
            }
        }
    };
    let mut second = Manager::new(&world, "second");
    run(&world, SESSION);
    second.start();
    until("the second manager votes", || (second.voters() == 2).then_some(()));
    run(&world, WITH_TWO_MANAGERS);
    until("it is locked after a restart", || {
        second.stop();
        second.start();
        let is_locked = |answer: &Output| answer.stderr.contains("is locked");
        let answer =
            || Some(second.warren(&["cluster", "info"])).filter(|answer| answer.code == 0 || is_locked(answer));
        is_locked(&until("it answers", answer)).then_some(())
    });
    run(&world, WHILE_LOCKED);
    let _ = world.manager.take().expect("it runs").terminate();
    run(&world, WHILE_STOPPED);
    world.start_manager();
    until("it leads again", || (world.warren(&["service", "ls"]).code == 0).then_some(()));
    run(&world, REMOVALS);
    let is_group = |command: &String| {
        commands.iter().any(|other| other.starts_with(&format!("{command}-")) && other != "warren-cluster-unlock-key")
    };
    let silent: Vec<_> =
        commands.iter().filter(|command| !is_group(command) && !pages.contains_key(command.as_str())).collect();
    assert!(silent.is_empty(), "these commands have no snapshot: {silent:?}");

    let directory = root.join("output");
    let bless = std::env::var_os("WARREN_BLESS").is_some();
    if bless {
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).expect("writable");
    }
    let mut changed = String::new();
    for (command, text) in &pages {
        let file = directory.join(format!("{command}.txt"));
        if bless {
            fs::write(&file, text).expect("writable");
        }
        let reviewed = fs::read_to_string(&file).unwrap_or_default();
        if reviewed != *text {
            let [now, before] = [text, &reviewed].map(|text| text.lines().chain(std::iter::repeat("")));
            let lines = text.lines().count().max(reviewed.lines().count());
            let (now, before) = now.zip(before).take(lines).find(|(now, before)| now != before).unwrap_or_default();
            changed += &format!("\ntests/output/{command}.txt\n  was: {before}\n  is:  {now}");
        }
    }
    assert!(
        changed.is_empty(),
        "commands say something else: run `WARREN_BLESS=1 cargo xtask test --area cli -- output::` and read what changed{changed}"
    );
}
