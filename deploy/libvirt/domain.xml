<domain type='{{.Type}}'>
  <name>{{.Name}}</name>
  <memory unit='MiB'>2048</memory>
  <vcpu>2</vcpu>
{{- if eq .Arch "aarch64"}}
  <os firmware='efi'>
    <type arch='aarch64' machine='virt'>hvm</type>
    <firmware>
      <feature enabled='no' name='secure-boot'/>
    </firmware>
{{- else}}
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
    <bios useserial='yes'/>
{{- end}}
    <boot dev='hd'/>
  </os>
  <features>
    <acpi/>
{{- if eq .Arch "x86_64"}}
    <apic/>
{{- end}}
  </features>
{{- if and (eq .Arch "aarch64") (eq .Type "qemu")}}
  <cpu mode='custom' match='exact'>
    <model fallback='forbid'>cortex-a72</model>
  </cpu>
{{- else}}
  <cpu mode='maximum'/>
{{- end}}
  <devices>
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2'/>
      <source file='{{html .Disk}}'/>
      <target dev='vda' bus='virtio'/>
    </disk>
    <interface type='network'>
      <source network='muster'/>
      <model type='virtio'/>
    </interface>
    <console type='pty'/>
    <rng model='virtio'>
      <backend model='random'>/dev/urandom</backend>
    </rng>
  </devices>
</domain>
