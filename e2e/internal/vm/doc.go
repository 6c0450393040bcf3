// Package vm runs QEMU machines for tests. It provides overlay disks, BIOS and UEFI, isolated network segments, a
// serial console to wait on, guest commands and power cuts.
//
//	net, err := vm.NewNetwork(ctx)
//	m, err := vm.Start(ctx, vm.Options{Disk: overlay, Network: net, MAC: …})
//	_, err = m.WaitFor(ctx, regexp.MustCompile(`login:`))
//	out, err := m.Run(ctx, "muster os status -o json")
//	m.PowerCut()
//
// Each reset starts a new QEMU process, up to Options.MaxResets, because under emulation a process gets slower with
// every reset. KVM is used only after a probe guest has booted with it.
//
// Nothing outlives the test process, even if it is killed: child processes die with it, and network namespaces are
// anonymous. A guest agent reads commands from a virtio port. The agent is a script, passed by fw_cfg as HookName and
// run by the image's test variant (deploy/os).
package vm
