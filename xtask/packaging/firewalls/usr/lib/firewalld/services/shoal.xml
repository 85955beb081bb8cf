<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Shoal cluster</short>
  <description>Ports at which the nodes of a Shoal cluster talk to each other: control and overlay.</description>
  <port protocol="tcp" port="2377"/>
  <port protocol="udp" port="51820"/>
</service>
