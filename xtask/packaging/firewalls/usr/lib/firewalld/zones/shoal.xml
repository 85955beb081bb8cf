<?xml version="1.0" encoding="utf-8"?>
<zone target="ACCEPT">
  <short>Shoal's containers</short>
  <description>Containers reach the servers of their own host. Only their packets arrive on this interface.</description>
  <interface name="shoal-host"/>
</zone>
