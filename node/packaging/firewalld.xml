<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Lifeboat</short>
  <description>Lifeboat evacuates and replicates virtual machines. Its hosts and its arbiter reach each other on this port.</description>
  <port protocol="tcp" port="7420"/>
</service>
