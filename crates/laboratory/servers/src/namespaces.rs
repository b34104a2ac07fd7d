//! Private namespaces: a network and a mount table that no other process sees. They end with their last process.
//!
//! Each thread has its own namespaces, and the processes that it starts inherit them. So the laboratory enters them
//! with one thread, before it starts anything.
//!
//! # Design
//!
//! **The laboratory moves into its namespaces, instead of making some beside it.** Drivers reach their servers as
//! always, the network of the machine stays as it is, and no name can be left over. The namespace of each host is an
//! open file; a thread enters it to start a process. Without root, there is a user namespace as well, in which users
//! keep their own ids, because PostgreSQL refuses to run as root. Rejected: names below `/run/netns`, which stay when
//! the laboratory is killed; a helper process that owns the namespaces, since it would have to open every socket; rules
//! of a packet filter, which need one more package for the same.

use std::{
    fs::{self, File},
    io,
    net::Ipv4Addr,
    path::PathBuf,
    process::{Command, Stdio},
    sync::OnceLock,
    thread,
    time::Duration,
};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
    process::{getegid, geteuid},
    thread::{CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities},
};

/// The address at which hosts reach the process that created the namespaces.
pub const HERE: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 1);

/// Proof that this thread, and everything that it starts, is in private namespaces.
#[derive(Clone, Copy, Debug)]
pub struct Namespaces(());

impl Namespaces {
    /// The steps of [`enter`](Self::enter), without its check.
    pub(crate) fn enter_unchecked() -> Result<Self, String> {
        ip_path()?;
        let shares = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
        let refused = |error: nix::Error| match geteuid().is_root() {
            true => format!("the kernel refuses a network of our own: {error}"),
            false => format!("the kernel refuses a user namespace of our own: {error}"),
        };

        if geteuid().is_root() {
            unshare(shares).map_err(refused)?;
        } else {
            if threads() > 1 {
                return Err(
                    "without root, a user namespace is needed, and a process of several threads gets none".into()
                );
            }

            let user = geteuid().as_raw();
            let group = getegid().as_raw();
            unshare(shares | CloneFlags::CLONE_NEWUSER).map_err(refused)?;
            // The user keeps its own id, so that a server that refuses to run as root still starts.
            let map = |file: &str, text: String| {
                fs::write(format!("/proc/self/{file}"), text).map_err(|error| format!("/proc/self/{file}: {error}"))
            };
            map("setgroups", "deny".into())?;
            map("uid_map", format!("{user} {user} 1"))?;
            map("gid_map", format!("{group} {group} 1"))?;
        }

        // No process outside the namespace sees the mounts from now on.
        let privately = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", privately).map_err(|error| format!("mounts of our own: {error}"))?;
        ip(&["link", "set", "lo", "up"], None)?;
        ip(&["address", "add", &format!("{HERE}/32"), "dev", "lo"], None)?;
        Ok(Self(()))
    }

    /// Mounts an in-memory disk of this size at an existing directory. It ends with the namespaces.
    pub fn mount_small_disk(self, at: &std::path::Path, bytes: u64) -> Result<(), String> {
        let options = std::ffi::CString::new(format!("size={bytes},mode=0755")).map_err(|error| error.to_string())?;
        mount("fencepost", at, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, &*options)
            .map_err(|error| format!("a small disk cannot be mounted at {}: {error}", at.display()))
    }
}

/// A network namespace. It lasts while a process has it open or runs in it.
#[derive(Debug)]
pub(crate) struct OtherNetwork(File);

impl OtherNetwork {
    pub(crate) fn new() -> Result<Self, String> {
        let made = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let made = made.join().map_err(|_| "the thread that makes a network panicked".to_owned())?;
        made.map(Self).map_err(|error| format!("the kernel refuses another network: {error}"))
    }

    /// Runs `work` in this network. The sockets and processes that `work` creates belong to this network.
    pub(crate) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&self.0, CloneFlags::CLONE_NEWNET)?;
                Ok(work())
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Returns the namespace as a command's input. `ip` then finds it at `/proc/self/fd/0`.
    fn as_input(&self) -> io::Result<Stdio> {
        Ok(self.0.try_clone()?.into())
    }

    /// Waits until these interfaces of the namespace send packets.
    pub(crate) fn sends(&self, interfaces: &[&str]) -> Result<(), String> {
        self.inside(|| interfaces.iter().try_for_each(|interface| sends(interface)))
            .map_err(|error| format!("the other network cannot be entered: {error}"))?
    }

    /// Runs several commands of `ip` in the namespace.
    pub(crate) fn configure(&self, commands: &[String]) -> Result<(), String> {
        let batch =
            tempfile::NamedTempFile::new().and_then(|file| fs::write(&file, commands.join("\n")).map(|()| file));
        let batch = batch.map_err(|error| format!("no file for the commands of ip: {error}"))?;
        self.inside(|| ip(&["-batch", &batch.path().to_string_lossy()], None))
            .map_err(|error| format!("the other network cannot be entered: {error}"))?
    }
}

/// Waits until an interface sends packets. The kernel notices a new cable only after a moment, and drops the packets
/// before that.
pub(crate) fn sends(interface: &str) -> Result<(), String> {
    comes_to(interface, " state UP ")
}

/// Waits until a switch forwards the packets that arrive at this port.
pub(crate) fn forwards(port: &str) -> Result<(), String> {
    comes_to(port, " state forwarding ")
}

fn comes_to(interface: &str, state: &str) -> Result<(), String> {
    for _ in 0..250 {
        if said_by_ip(&["-d", "-o", "link", "show", "dev", interface], None)?.contains(state) {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(20));
    }
    Err(format!("the interface {interface} does not come to its{state}"))
}

/// Runs `ip` in this thread's network. The arguments can refer to `other` as `/proc/self/fd/0`.
pub(crate) fn ip(arguments: &[&str], other: Option<&OtherNetwork>) -> Result<(), String> {
    said_by_ip(arguments, other).map(drop)
}

fn said_by_ip(arguments: &[&str], other: Option<&OtherNetwork>) -> Result<String, String> {
    let mut command = Command::new(ip_path()?);
    let input = other.map_or(Ok(Stdio::null()), OtherNetwork::as_input).map_err(|error| error.to_string())?;
    command.args(arguments).stdin(input);
    let output = with_our_capabilities(|| command.output()).map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// A user other than root has capabilities in the user namespace, but its children inherit none by default.
/// This function passes them to `ip` only, not to servers or clients.
fn with_our_capabilities<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    if geteuid().is_root() {
        return work();
    }
    thread::scope(|scope| {
        let able = scope.spawn(|| {
            let mut ours = capabilities(None)?;
            ours.inheritable |= CapabilitySet::NET_ADMIN | CapabilitySet::SYS_ADMIN;
            set_capabilities(None, ours)?;
            configure_capability_in_ambient_set(CapabilitySet::NET_ADMIN, true)?;
            configure_capability_in_ambient_set(CapabilitySet::SYS_ADMIN, true)?;
            work()
        });
        able.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The path of `ip`.
fn ip_path() -> Result<&'static PathBuf, String> {
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    FOUND
        .get_or_init(|| crate::installed("ip"))
        .as_ref()
        .ok_or_else(|| "ip is not installed: install the package iproute2".to_owned())
}

fn threads() -> usize {
    fs::read_dir("/proc/self/task").map_or(1, Iterator::count)
}
