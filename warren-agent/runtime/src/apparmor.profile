# A second barrier behind namespaces, capabilities and read-only mounts. It includes no files of the host, so it means
# the same on every distribution. What it does not allow is denied: mount, pivot_root, a change of profile.
profile warren-default flags=(attach_disconnected, mediate_deleted) {
  capability,
  file,
  network,
  unix,
  umount,

  # The runtime and the agent, whatever their profiles, signal and inspect containers; not the other way round.
  signal receive,
  ptrace (readby, tracedby),

  # Where the kernel stacks this profile on the runtime's, a container's label is like crun//&warren-default.
  signal send peer=warren-default,
  signal send peer=*//&warren-default,
  signal send peer=warren-default//&*,
  ptrace (read, trace) peer=warren-default,
  ptrace (read, trace) peer=*//&warren-default,
  ptrace (read, trace) peer=warren-default//&*,

  # Settings of the kernel and of devices. The directories of processes begin with a digit.
  deny /proc/[^0-9]** w,
  deny /sys/{block,bus,class,dev,devices,hypervisor,kernel,module,power}/** w,

  # The host's memory, firmware, security policy and power use.
  deny /proc/{kcore,sysrq-trigger} rw,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rw,
}
