# Makes a mirror of apt and an index of pip in the directory $1, each with a package `greeting`.
set -e
mkdir -p "$1" && cd "$1"

mkdir -p package/DEBIAN package/opt
echo "from apt" >package/opt/greeting
printf 'Package: greeting\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: a file\n' >package/DEBIAN/control
chmod 755 package/DEBIAN
dpkg-deb --root-owner-group -Zgzip --build package greeting.deb
{
    cat package/DEBIAN/control
    echo "Filename: ./greeting.deb"
    echo "Size: $(wc -c <greeting.deb)"
    echo "SHA256: $(sha256sum greeting.deb | cut -d' ' -f1)"
} >Packages

wheel=greeting-1-py3-none-any.whl
mkdir -p greeting-1.dist-info simple/greeting
echo 'print("from pip")' >greeting.py
printf 'Metadata-Version: 2.1\nName: greeting\nVersion: 1\n' >greeting-1.dist-info/METADATA
printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >greeting-1.dist-info/WHEEL
: >greeting-1.dist-info/RECORD
/usr/bin/python3 -m zipfile -c $wheel greeting.py greeting-1.dist-info
# As with public indexes, the files are on another host.
echo "<!DOCTYPE html><a href=\"http://files3.example:8000/$wheel\">$wheel</a>" >simple/greeting/index.html
