use std::{fs, path::PathBuf, process::Command};

use crate::{
    ports::free_port,
    process::{Process, tool, until, without_settings},
    world::World,
};

/// Gitea with the private repository `team/shop`, over HTTPS and over SSH.
#[derive(Debug)]
pub struct GitServer {
    process: Option<Process>,
    root: PathBuf,
    /// The repository's URL for HTTPS, without credentials.
    pub https_url: String,
    /// Its URL for SSH, which needs [`Self::environment`].
    pub ssh_url: String,
    /// An access token for HTTPS.
    pub token: String,
}

impl GitServer {
    /// Starts it on an address of the test's own network namespace. The repository is empty.
    #[must_use]
    pub fn start(world: &World, address: &str) -> Self {
        let (root, https, ssh) = (world.path("gitea"), free_port(), free_port());
        let directory = root.display();
        let settings = format!(
            "RUN_USER = root\nI_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true\nWORK_PATH = {directory}\n\
             [server]\nPROTOCOL = https\nDOMAIN = {address}\nHTTP_ADDR = {address}\nHTTP_PORT = {https}\n\
             CERT_FILE = {directory}/ca.pem\nKEY_FILE = {directory}/ca.key\nOFFLINE_MODE = true\n\
             START_SSH_SERVER = true\nBUILTIN_SSH_SERVER_USER = git\nSSH_LISTEN_HOST = {address}\nSSH_PORT = {ssh}\n\
             SSH_LISTEN_PORT = {ssh}\nSSH_SERVER_HOST_KEYS = {directory}/host_key\n\
             [log]\nLEVEL = Warn\n[database]\nDB_TYPE = sqlite3\n[security]\nINSTALL_LOCK = true\n"
        );
        fs::create_dir(&root).and_then(|()| fs::write(root.join("app.ini"), settings)).expect("writable");
        let mut server = Self {
            process: None,
            https_url: format!("https://{address}:{https}/team/shop.git"),
            ssh_url: format!("ssh://git@{address}:{ssh}/team/shop.git"),
            token: String::new(),
            root,
        };

        let token = server.shell(&format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=git -addext subjectAltName=IP:{address} -out ca.pem -keyout ca.key
             for key in host_key key; do ssh-keygen -q -t ed25519 -N '' -f $key; done
             echo \"[{address}]:{ssh} $(cat host_key.pub)\" >known_hosts
             gitea() {{ \"$GITEA\" --config \"$PWD/app.ini\" \"$@\"; }}
             gitea migrate; gitea admin user create --username team --random-password --email team@example.org --must-change-password=false
             gitea admin user generate-access-token --username team --scopes all --raw"
        ));
        token.lines().last().expect("a token").clone_into(&mut server.token);
        server.resume();
        server.shell(&format!(
            r#"post() {{ curl -fsS --cacert ca.pem -H "Authorization: token {}" --json "$2" "https://{address}:{https}/api/v1/$1"; }}
               post user/repos '{{"name": "shop", "private": true, "default_branch": "main"}}'
               post user/keys "{{\"title\": \"key\", \"key\": \"$(cat key.pub)\"}}"
               git init --quiet --initial-branch main work"#,
            server.token
        ));
        server
    }

    /// Stops it; connections are refused until [`Self::resume`].
    pub fn stop(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Starts it again, and waits until it answers.
    pub fn resume(&mut self) {
        let mut gitea = without_settings(tool("gitea-1.25.5/gitea"));
        gitea.arg("--config").arg(self.root.join("app.ini")).arg("web").env("HOME", &self.root).env("USER", "root");
        self.process = Some(Process::start("gitea", &mut gitea, &self.root));
        let health = self.https_url.replace("team/shop.git", "api/healthz");
        until("Gitea answers", || {
            let mut curl = Command::new("curl");
            (World::run(curl.arg("--fail").arg("--cacert").arg(self.ca()).arg(&health)).code == 0).then_some(())
        });
    }

    /// Returns the file with its certificate.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.root.join("ca.pem")
    }

    /// Returns the variables with which Git trusts it, and has a key for SSH.
    #[must_use]
    pub fn environment(&self) -> [(&'static str, String); 2] {
        let root = self.root.display();
        let ssh = format!("ssh -F none -i {root}/key -o UserKnownHostsFile={root}/known_hosts");
        [("GIT_SSL_CAINFO", self.ca().display().to_string()), ("GIT_SSH_COMMAND", ssh)]
    }

    /// Returns the working copy from which it is pushed to.
    #[must_use]
    pub fn working_copy(&self) -> PathBuf {
        self.root.join("work")
    }

    /// Writes files, commits all as Ada, and pushes. Returns the commit as Warren names it.
    pub fn push(&self, subject: &str, files: &[(&str, &str)]) -> String {
        for (name, content) in files {
            let path = self.working_copy().join(name);
            fs::create_dir_all(path.parent().expect("a parent"))
                .and_then(|()| fs::write(path, content))
                .expect("writable");
        }
        fs::write(self.root.join("message"), subject).expect("writable");
        let id = self.git("git add --all; git commit --quiet --allow-empty --file ../message; git rev-parse HEAD");
        self.git(&format!("git push --quiet --force {} HEAD", self.ssh_url));
        format!("commit {} (\"{subject}\" by Ada)", &id[..7])
    }

    /// Runs a script in the working copy.
    pub fn git(&self, script: &str) -> String {
        self.shell(&format!("cd work; git config user.name Ada; git config user.email ada@example.org; {script}"))
    }

    fn shell(&self, script: &str) -> String {
        let mut shell = without_settings("sh");
        shell.args(["-ec", script]).current_dir(&self.root).envs(self.environment());
        shell.env("GITEA", tool("gitea-1.25.5/gitea")).env("HOME", &self.root).env("USER", "root");
        World::run(&mut shell).succeeded()
    }
}
