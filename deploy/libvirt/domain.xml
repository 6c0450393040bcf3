<domain type='{{if .Emulated}}qemu{{else}}kvm{{end}}' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>{{.Name}}</name>
  <uuid>{{.UUID}}</uuid>
  <memory unit='MiB'>{{.MemoryMiB}}</memory>
  <vcpu>{{.CPUs}}</vcpu>
  <sysinfo type='smbios'>
    <system>
      <entry name='serial'>{{.Name}}</entry>
    </system>
  </sysinfo>
{{- if eq .Arch "aarch64"}}
  {{- /* It boots only with UEFI, and its boot loader is unsigned. */}}
  <os firmware='efi'>
    <type arch='aarch64' machine='virt'>hvm</type>
    <firmware>
      <feature enabled='no' name='secure-boot'/>
    </firmware>
{{- else}}
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
{{- end}}
    <boot dev='hd'/>
    <smbios mode='sysinfo'/>
  </os>
  <features>
    <acpi/>
{{- if eq .Arch "x86_64"}}
    <apic/>
{{- end}}
{{- if .Emulated}}
    {{- /* Starting K3s overflows the default translation cache. */}}
    <tcg>
      <tb-cache unit='MiB'>2047</tb-cache>
    </tcg>
{{- end}}
  </features>
{{- if .Emulated}}
  {{- /* Programs use newer instructions if they exist, and emulating those is slower than the plain code. */}}
  <cpu mode='custom' match='exact' check='none'>
    <model fallback='forbid'>{{if eq .Arch "aarch64"}}cortex-a72{{else}}Nehalem{{end}}</model>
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
      <mac address='{{.MAC}}'/>
      <source network='muster'/>
      <model type='virtio'/>
    </interface>
    <console type='pty'>
      <log file='{{.ConsoleLog}}' append='on'/>
    </console>
{{- if eq .Arch "x86_64"}}
    <graphics type='vnc'>
      <listen type='none'/>
    </graphics>
    <video>
      <model type='vga'/>
    </video>
{{- end}}
    <rng model='virtio'>
      <backend model='random'>/dev/urandom</backend>
    </rng>
  </devices>
{{- if .Emulated}}
  {{- /* See smoketest.HugePagesEnv. */}}
  <qemu:commandline>
    <qemu:env name='GLIBC_TUNABLES' value='glibc.malloc.hugetlb=1'/>
  </qemu:commandline>
{{- end}}
</domain>
