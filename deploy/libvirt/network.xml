<network>
  <name>{{.Name}}</name>
  <uuid>{{.UUID}}</uuid>
  <forward mode='nat'/>
  <bridge name='{{.Bridge}}' stp='off' delay='0'/>
  <ip address='{{.Gateway}}' netmask='255.255.255.0'>
    <dhcp>
{{- range .Machines}}
      <host mac='{{.MAC}}' ip='{{.Address}}'/>
{{- end}}
    </dhcp>
  </ip>
</network>
