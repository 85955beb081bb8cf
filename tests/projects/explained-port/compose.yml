# The overlay uses this port, which the dry run must report.
services:
  vpn:
    image: example/vpn
    ports: ["51820:51820/udp"]
