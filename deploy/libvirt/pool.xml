<pool type='dir'>
  <name>{{.Name}}</name>
  <uuid>{{.UUID}}</uuid>
  <target>
    <path>/var/lib/libvirt/images/{{.Name}}</path>
  </target>
</pool>
