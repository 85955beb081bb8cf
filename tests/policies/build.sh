# Installs `greeting` with apt and with pip, and calls the database. Prints a line for each.
set -e
export PATH=/usr/sbin:/usr/bin:/bin
mkdir -p /tmp /etc/apt/apt.conf.d /etc/apt/preferences.d /var/cache/apt/archives/partial /var/log/apt
mkdir -p /var/lib/apt/lists/partial /var/lib/dpkg/info /var/lib/dpkg/updates
: >/var/lib/dpkg/status
echo 'deb [trusted=yes] http://deb1.example:8000/ ./' >/etc/apt/sources.list
echo 'APT::Sandbox::User "root"; Dpkg::Use-Pty "false";' >/etc/apt/apt.conf.d/container
{
    apt-get update --error-on=any
    apt-get install --yes greeting
    python3 -m pip install --no-cache-dir --disable-pip-version-check --target /opt/python \
        --index-url http://index2.example:8000/simple --trusted-host index2.example \
        --trusted-host files3.example greeting
} >&2
cat /opt/greeting
python3 /opt/python/greeting.py
/bin/busybox wget -q -O /dev/null http://db/
echo "from db"
