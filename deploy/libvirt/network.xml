<network>
  <name>{{.Name}}</name>
  <uuid>{{.UUID}}</uuid>
  <forward mode='nat'/>
  <bridge name='virbr-muster' stp='off' delay='0'/>
  <ip address='192.168.177.1' netmask='255.255.255.0'>
    <dhcp>
{{- range .Machines}}
      <host mac='{{.MAC}}' ip='{{.Address}}'/>
{{- end}}
    </dhcp>
  </ip>
</network>
