package lab

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// WriteImage writes the rootfs of a lab image, a few kilobytes in size, to dir. [Options.Image] and `muster os upgrade
// IMAGE` accept it as dir:PATH. It contains a version and stubs for the required files (docs/reference/os.md) that a lab node
// does not use or gets from the lab. files maps additional paths to their contents. Nodes that boot the image run its
// usr/bin/muster and usr/bin/k3s, if given, and their agent gets its stages and K3s manifests.
func WriteImage(dir, version string, files map[string]string) error {
	all := map[string]string{
		"etc/os-release":                  "IMAGE_ID=lab\nIMAGE_VERSION=" + version + "\n",
		"etc/hosts":                       "127.0.0.1 localhost\n",
		"etc/resolv.conf":                 "nameserver 127.0.0.1\n",
		"boot/vmlinuz":                    "a kernel\n",
		"boot/initrd":                     fakeInitrd(fakeGoBinary("example.com/lab/cmd/muster-init")),
		"bin/bash":                        stubBinary(),
		"bin/sh":                          stubBinary(),
		"sbin/init":                       stubBinary(),
		"sbin/mkfs.ext4":                  stubBinary(),
		"usr/bin/muster":                  stubBinary(),
		"usr/lib/modules/lab/modules.dep": "",
		// Pretend that all required modules are built in.
		"usr/lib/modules/lab/modules.builtin": "loop.ko ext4.ko overlay.ko tun.ko br_netfilter.ko vxlan.ko veth.ko nf_tables.ko " +
			"xt_comment.ko xt_conntrack.ko xt_mark.ko xt_multiport.ko xt_statistic.ko ip_set.ko ip_set_hash_ip.ko " +
			"ip_set_hash_net.ko xt_set.ko xt_physdev.ko xt_addrtype.ko xt_NFLOG.ko xt_limit.ko ipt_REJECT.ko\n",
		"usr/lib/muster/grub/boot.img": "a boot loader\n",
		"usr/lib/muster/grub/core.img": "a boot loader\n",
		// The header of an amd64 PE executable.
		"usr/lib/muster/grub/BOOTX64.EFI": "MZ" + strings.Repeat("\x00", 0x3a) + "\x40\x00\x00\x00PE\x00\x00\x64\x86",
	}
	maps.Copy(all, files)
	for _, name := range []string{"dev", "home", "oem", "proc", "root", "run", "sys", "tmp", "usr/local", "var"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return fmt.Errorf("write image %s: %w", version, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		path := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(path), 0o755)
		if err == nil {
			err = os.WriteFile(path, []byte(all[name]), 0o755)
		}
		if err != nil {
			return fmt.Errorf("write image %s: %w", version, err)
		}
	}
	return os.Chmod(dir, 0o755) // mktemp may have created it
}

// isStub reports whether a binary in an image is a stub. No real binary is that small.
func isStub(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Size() <= int64(len(stubBinary()))
}

// stubBinary returns an executable that immediately exits with status 0.
func stubBinary() string {
	const at, address = elfHeaderSize + 56, 0x10000
	code := map[string]string{
		"amd64": "\x31\xff\xb8\x3c\x00\x00\x00\x0f\x05",             // exit(0)
		"arm64": "\x00\x00\x80\xd2\xa8\x0b\x80\xd2\x01\x00\x00\xd4", // exit(0)
	}[runtime.GOARCH]
	size := uint64(at + len(code))
	header := elfHeader(1)
	binary.LittleEndian.PutUint64(header[24:], address+at) // entry point
	var b bytes.Buffer
	b.Write(header)
	_ = binary.Write(&b, binary.LittleEndian, elf.Prog64{ // cannot fail
		Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_X), Vaddr: address, Paddr: address,
		Filesz: size, Memsz: size, Align: 0x10000,
	})
	b.WriteString(code)
	return b.String()
}

const elfHeaderSize = 64

// elfHeader returns an ELF header for the host architecture with the given number of segments.
func elfHeader(segments uint16) []byte {
	h := elf.Header64{
		Ident: [elf.EI_NIDENT]byte{
			0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT),
		},
		Type:    uint16(elf.ET_EXEC),
		Machine: uint16(map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}[runtime.GOARCH]),
		Version: uint32(elf.EV_CURRENT), Phoff: elfHeaderSize, Ehsize: elfHeaderSize, Phentsize: 56, Phnum: segments,
	}
	var b bytes.Buffer
	_ = binary.Write(&b, binary.LittleEndian, h) // cannot fail
	return b.Bytes()
}

// fakeGoBinary returns the minimum that debug/buildinfo needs to identify a Go binary built from the package path.
func fakeGoBinary(path string) string {
	const at, address, sentinel = 128, 0x1000, "0123456789abcdef"
	info := []byte("\xff Go buildinf:\x00\x02")
	info = append(info, make([]byte, 32-len(info))...)
	for _, text := range []string{"go1", sentinel + "path\t" + path + "\n" + sentinel} {
		info = append(binary.AppendUvarint(info, uint64(len(text))), text...)
	}
	size := uint64(len(info))
	var b bytes.Buffer
	b.Write(elfHeader(1))
	_ = binary.Write(&b, binary.LittleEndian, elf.Prog64{ // cannot fail
		Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_W), Off: at, Vaddr: address, Paddr: address,
		Filesz: size, Memsz: size, Align: 16,
	})
	b.Write(make([]byte, at-b.Len()))
	b.Write(info)
	return b.String()
}

// fakeInitrd returns a cpio archive (newc) with binary as /init.
func fakeInitrd(binary string) string {
	var b strings.Builder
	for _, f := range []struct{ name, body string }{{"init", binary}, {"TRAILER!!!", ""}} {
		fmt.Fprintf(&b, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%s\x00",
			0, 0o100755, 0, 0, 1, 0, len(f.body), 0, 0, 0, 0, len(f.name)+1, 0, f.name)
		b.WriteString(strings.Repeat("\x00", -b.Len()&3))
		b.WriteString(f.body)
		b.WriteString(strings.Repeat("\x00", -b.Len()&3))
	}
	return b.String()
}
