# Profile of containers, unless they are privileged or run with apparmor=unconfined. It has the name of Docker's default
# profile, which tools look for. A Docker daemon uses a loaded profile of this name as it is.

# Without this line a newer parser takes `network` not to include Unix sockets, on kernels that can tell them apart.
abi <abi/3.0>,

include <tunables/global>

profile docker-default flags=(attach_disconnected, mediate_deleted) {
  include <abstractions/base>

  network,
  capability,
  file,
  umount,

  # The host may signal processes in containers, and they may signal and trace each other.
  signal (receive) peer=unconfined,
  signal (send, receive) peer=docker-default,
  ptrace (trace, read, tracedby, readby) peer=docker-default,

  deny mount,

  # Below /proc only files of processes can be written.
  deny @{PROC}/[^1-9]* w,
  deny @{PROC}/{sys,irq,bus,fs,acpi,scsi}/** w,
  deny @{PROC}/{sysrq-trigger,kcore} rwklx,

  # Below /sys only cgroups can be written. There are no exceptions from `deny`, so the patterns
  # name each path that does not begin with /sys/fs/cgr.
  deny /sys/{[^f]*,f[^s]*,fs/[^c]*,fs/c[^g]*,fs/cg[^r]*}/** wklx,
  deny /sys/{firmware,devices/virtual/powercap,kernel/security}/** rwklx,
}
