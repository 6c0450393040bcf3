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
{{- if or .UEFI (eq .Arch "aarch64")}}
  {{- /* arm64 has no BIOS. The default image's boot loader is unsigned. */}}
  <os firmware='efi'>
    <firmware>
      <feature enabled='no' name='secure-boot'/>
    </firmware>
{{- else}}
  <os>
{{- end}}
    <type arch='{{.Arch}}' machine='{{if eq .Arch "aarch64"}}virt{{else}}q35{{end}}'>hvm</type>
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
{{- range $i, $path := .DiskPaths}}
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2'/>
      <source file='{{html $path}}'/>
      <target dev='{{diskName $i}}' bus='virtio'/>
  {{- if eq $i 0}}
      <boot order='1'/>
  {{- end}}
    </disk>
{{- end}}
{{- if .ISOPath}}
    <controller type='scsi' model='virtio-scsi'/>
    <disk type='file' device='cdrom'>
      <driver name='qemu' type='raw'/>
      <source file='{{html .ISOPath}}'/>
      <target dev='sda' bus='scsi'/>
      <boot order='2'/>
    </disk>
{{- end}}
{{- if .TPM}}
    <tpm model='{{if eq .Arch "aarch64"}}tpm-tis{{else}}tpm-crb{{end}}'>
      <backend type='emulator' version='2.0'/>
    </tpm>
{{- end}}
    <interface type='network'>
      <mac address='{{.MAC}}'/>
      <source network='{{.Network}}'/>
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
