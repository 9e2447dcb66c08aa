//! Fetches the libraries of the programs in `tests/drivers`, whose requests the tests count.

use std::{fs, process::Command};

use anyhow::Result;

use crate::{
    node,
    run::{step, tool_directory},
};

const PYTHON: &str = "asyncpg==0.32.0 grpcio==1.86.1 psycopg[binary]==3.3.11 pymysql==1.2.4 redis==8.2.1";
const NODE: &str = "@grpc/grpc-js@1.14.7 ioredis@6.2.0 mysql2@3.27.0 pg@8.23.1 redis@6.4.0";

pub(crate) fn install() -> Result<()> {
    let directory = tool_directory("drivers");
    let list = directory.join("installed");
    let wanted = format!("{PYTHON} {NODE}");
    if fs::read_to_string(&list).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    // Containers of tests mount `/usr`, so the wheels must fit that Python.
    let mut pip = Command::new("pip3");
    pip.args(["--python", "/usr/bin/python3", "install", "--quiet", "--root-user-action=ignore", "--upgrade"]);
    pip.args(["--only-binary", ":all:", "--target"]).arg(directory.join("python"));
    step("fetching Python's drivers", pip.args(PYTHON.split(' ')))?;

    node::setup()?;
    let mut npm = node::command("npm")?;
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]).arg(&directory);
    step("fetching Node's drivers", npm.args(NODE.split(' ')))?;
    Ok(fs::write(list, wanted)?)
}
