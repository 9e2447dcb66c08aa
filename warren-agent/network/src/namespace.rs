//! Network namespaces by path. Each is created on a dedicated thread and kept by a bind mount.

use std::{
    fs::{self, File},
    io,
    os::fd::AsFd as _,
    path::Path,
    thread,
};

use rtnetlink::sys::{AsyncSocket as _, TokioSocket, protocols::NETLINK_ROUTE};
use rustix::{
    mount::mount_bind,
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use tokio::net::TcpSocket;
use warren_agent_host::disk;

/// Creates a network namespace and mounts it at `path`, which must not exist yet. It exists until it is unmounted and
/// its last process has exited.
pub(super) fn create(path: &Path) -> io::Result<File> {
    File::options().create_new(true).write(true).open(path)?;
    let kept = path.to_owned();
    let made = in_thread(move || {
        // SAFETY: the thread is new and ends with this closure, so no other code runs on it in the changed namespace.
        unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
        Ok(mount_bind("/proc/thread-self/ns/net", &kept)?)
    });
    match made.and_then(|()| File::open(path)) {
        Ok(namespace) => Ok(namespace),
        Err(error) => {
            remove(path)?;
            Err(error)
        }
    }
}

/// Unmounts a namespace and removes its file. Succeeds if it does not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    // An interrupted attempt leaves a file on which nothing is mounted.
    disk::unmounted(path)?;
    disk::removed(fs::remove_file(path))
}

/// Opens a netlink socket in a namespace. It stays in that namespace, whichever thread uses it.
pub(super) fn netlink(namespace: &File) -> io::Result<TokioSocket> {
    inside(namespace.try_clone()?, || TokioSocket::new(NETLINK_ROUTE))
}

/// Opens a TCP socket in the namespace at `path`, which may be that of a process, in `/proc`.
pub fn tcp_socket(path: &Path, is_v4: bool) -> io::Result<TcpSocket> {
    inside(File::open(path)?, move || if is_v4 { TcpSocket::new_v4() } else { TcpSocket::new_v6() })
}

/// Runs `run` in a namespace and in the context of the current runtime.
pub(super) fn inside<T: Send + 'static>(
    namespace: File,
    run: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::current();
    in_thread(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        let _reactor = runtime.enter();
        run()
    })
}

/// Runs `run` on a dedicated thread, because it changes the namespace of its thread, and waits for it.
pub(super) fn in_thread<T: Send + 'static>(run: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let thread = thread::Builder::new().name("network namespace".to_owned()).spawn(run)?;
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
