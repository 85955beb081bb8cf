# Gives this host a root file system of its own, in the directory $1. Of the machine it keeps /proc,
# /sys and an overlay of /usr, the directory $2, and, read-only, the programs that follow.
base=$1 kept=$2
shift 2
umask 022
mkdir -p "$base/root" "$base/usr" "$base/usr.work"
mount --bind "$base/root" "$base/root"
cd "$base/root"
mkdir -p dev etc home/user media mnt old opt proc root run srv sys usr var/lib/docker var/log
mkdir -m 1777 tmp var/tmp
ln -s ../run var/run
for name in bin sbin lib lib64; do ln -s usr/$name $name; done
mount -t overlay -o "lowerdir=/usr,upperdir=$base/usr,workdir=$base/usr.work" usr usr
mkdir -p usr/lib/modules
mount -t tmpfs -o mode=755 run run
mount -t proc proc proc
mount --rbind /sys sys

mount -t tmpfs -o mode=755 dev dev
mkdir dev/net dev/pts dev/shm
for name in null zero full random urandom tty net/tun; do cp -a /dev/$name dev/$name; done
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
echo 127.0.0.1 localhost >etc/hosts
echo Etc/UTC >etc/timezone
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
touch etc/localtime etc/os-release
# Nothing listens there, so names outside a project fail at once.
echo nameserver 127.0.0.1 >etc/resolv.conf

mkdir -p ".$kept"
mount --rbind "$kept" ".$kept"
for program; do
    mkdir -p ".${program%/*}"
    [ -e ".$program" ] || touch ".$program"
    mount --bind -o ro "$program" ".$program"
done
PATH=$PATH:/usr/sbin pivot_root . old
umount -l /old
rmdir /old
