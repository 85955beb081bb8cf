# Profile of containers, unless they are privileged or run with apparmor=unconfined. Its name must differ from Docker's:
# loading a profile replaces the one with the same name, even for running containers.

# Without this line a newer parser takes `network` not to include Unix sockets, on kernels that can tell them apart.
abi <abi/3.0>,

include <tunables/global>

profile shoal-default flags=(attach_disconnected, mediate_deleted) {
  include <abstractions/base>

  network,
  capability,
  file,
  umount,

  # The host may signal processes in containers, and they may signal and trace each other.
  signal (receive) peer=unconfined,
  signal (send, receive) peer=shoal-default,
  ptrace (trace, read, tracedby, readby) peer=shoal-default,
  # Since AppArmor 4, the programs that run build steps have their own labels.
  signal (receive) peer={buildah,crun,runc},

  deny mount,

  # The kernel's crypto API and the hypervisor. seccomp cannot see the address family in a 32-bit socketcall(2).
  deny network alg,
  deny network vsock,

  # Below /proc only files of processes can be written.
  deny @{PROC}/[^1-9]* w,
  deny @{PROC}/{sys,irq,bus,fs,acpi,scsi}/** w,
  deny @{PROC}/{sysrq-trigger,kcore} rwklx,

  # Below /sys only cgroups can be written. There are no exceptions from `deny`, so the patterns
  # name each path that does not begin with /sys/fs/cgr.
  deny /sys/{[^f]*,f[^s]*,fs/[^c]*,fs/c[^g]*,fs/cg[^r]*}/** wklx,
  deny /sys/{firmware,devices/virtual/powercap,kernel/security}/** rwklx,
}
