//! Operators with roles, using the CLI over mutual TLS.

use std::{fs, process::Command};

use warren_tests::{Cli, Output, World, image_name, until};

use crate::compose::buildah_environment;

const PASSWORD: &str = "c4n4ry";

const COMPOSE: &str = "
name: shop
services:
  web:
    build: .
    init: true
    command: sh -c 'cat /greeting; KEY=$PASSWORD exec httpd -f'
    environment: [PASSWORD]
    volumes: [./greeting:/greeting:ro]
";

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
"#;

/// A machine on which an operator has logged in.
pub(super) struct Machine<'a> {
    world: &'a World,
    name: &'a str,
}

impl<'a> Machine<'a> {
    /// Runs the command that `warren operator create` has printed.
    pub(super) fn log_in(world: &'a World, name: &'a str, printed: &str) -> Result<Self, Output> {
        let login = printed.trim().replace("WARREN_LOGIN_TOKEN=", "login --token ").replace(" warren login", "");
        let machine = Self { world, name };
        let output = machine.warren_line(&login);
        if output.code == 0 { Ok(machine) } else { Err(output) }
    }
}

impl Cli for Machine<'_> {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.env("WARREN_IDENTITY", self.world.path(self.name)).env_remove("WARREN_MANAGER");
        command.env("PASSWORD", PASSWORD).envs(buildah_environment(self.world));
        command.current_dir(self.world.path("project"));
        command
    }
}

/// Runs a command as root, who works in a stack that no operator is to get.
fn as_root(world: &World, arguments: &str) -> Output {
    let mut command = World::binary("warren");
    command.env("WARREN_MANAGER", world.manager_address()).env("WARREN_STACK", "private");
    World::run(command.args(arguments.split(' ')))
}

#[test]
fn ci_deploys_until_its_token_expires_and_a_viewer_reads_no_password() {
    let world = World::with_warren("roles");
    // The runtime's error quotes this command, which is one word by mistake.
    let manifest = format!(
        "{{apiVersion: warren.io/v1, kind: Service, metadata: {{name: typo}}, \
         spec: {{image: '{}', command: ['/bin/httpd --key {PASSWORD}']}}}}",
        image_name()
    );
    fs::create_dir(world.path("project")).expect("writable");
    fs::copy("/bin/busybox", world.path("project/busybox")).expect("busybox is installed");
    for (file, text) in
        [("compose.yaml", COMPOSE), ("Dockerfile", DOCKERFILE), ("typo.yaml", &manifest), ("greeting", "hello\n")]
    {
        fs::write(world.path("project").join(file), text).expect("writable");
    }
    let create = "operator create ci --role deployer --stack shop --stack blog --reusable --expires-in 30d";
    let token = as_root(&world, create).succeeded();
    let [first, second] = ["first", "second"].map(|name| Machine::log_in(&world, name, &token).expect("admitted"));
    let _ = first.warren_line("compose up --wait").succeeded();
    let _ = second.warren_line("apply -f typo.yaml --stack blog").succeeded();
    assert!(second.warren_line("apply -f typo.yaml --stack private").failed(6).contains("private"));
    assert!(second.warren_line("container exec shop/web-1 -- env").succeeded().contains(PASSWORD));
    assert!(second.warren_line("operator create mine").failed(6).contains("it needs the role admin"));
    for command in [
        "build",
        "pull",
        "run --rm web true",
        "stop",
        "start",
        "restart",
        "exec web true",
        "cp web:/greeting got",
        "ls",
    ] {
        let _ = second.warren_line(&format!("compose {command}")).succeeded();
    }

    let invitation = as_root(&world, "operator create ada --role viewer").succeeded();
    let ada = Machine::log_in(&world, "ada", &invitation).expect("admitted");
    until("the start fails", || {
        ada.warren_line("events --stack blog").succeeded().contains("/bin/httpd").then_some(())
    });
    for (command, shown) in [
        ("operator whoami", "viewer"),
        ("stack ls", "blog"),
        ("stack history shop", "ci"),
        ("service ls -A", "web"),
        ("service inspect shop/web", "web"),
        ("service inspect shop/web --format json", "\"PASSWORD\": \"(hidden)\""),
        ("service history shop/web", "ci"),
        ("service logs shop/web", "hello"),
        ("container ls -A --all --format json", "typo"),
        ("container inspect shop/web-1", "running"),
        ("compose ps", "web"),
        ("compose logs", "hello"),
        ("export --stack shop", "(hidden)"),
        ("why blog/typo", "typo"),
        ("top --once --stack shop", "web"),
        ("events", "by ci at "),
        ("events --format json", "\"deployer\""),
        ("node ls", "ready"),
    ] {
        let Output { code, stdout, stderr, .. } = ada.warren_line(command);
        let all = stdout + &stderr;
        assert!(code == 0 && all.contains(shown) && !all.contains(PASSWORD), "{command}: {code}\n{all}");
    }
    for (command, role) in [
        ("container exec shop/web-1 -- env", "deployer"),
        ("container cp --stack shop web-1:/greeting copy", "deployer"),
        ("apply -f typo.yaml --stack blog --dry-run", "deployer"),
        ("service rm shop/web", "deployer"),
        ("cluster backup copy", "admin"),
    ] {
        let refused = ada.warren_line(command).failed(6);
        assert!(refused.contains(&format!("it needs the role {role}")), "{command}: {refused}");
    }

    let updated = as_root(&world, "operator update ci --expires-in 1s").succeeded();
    assert!(updated.contains("role deployer, stacks blog,shop"), "{updated}");
    until("it expires", || as_root(&world, "operator ls").succeeded().contains("expired").then_some(()));
    for refused in [first.warren_line("stack ls"), Machine::log_in(&world, "third", &token).err().expect("expired")] {
        assert!(refused.failed(6).contains("the access of operator ci has expired"));
    }
}
