package contract

import (
	"bytes"
	"debug/elf"
	"io"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/image"
)

const (
	k3sPath     = "usr/bin/k3s"
	systemdPath = "usr/lib/systemd/systemd"
)

// essentialPrograms are the programs that a machine runs from its image. reason explains why an image with systemd must
// have one. It is empty if the program is optional or another check requires it.
var essentialPrograms = []struct{ path, reason string }{
	{"bin/sh", "required to run unit, stage and K3s scripts"},
	{systemdPath, ""},
	{"usr/bin/muster", ""},
	{k3sPath, ""},
	{"sbin/mkfs.ext4", ""},
	{"sbin/e2fsck", ""},
	{"sbin/cryptsetup", ""},
	{"bin/mount", "required by systemd and Kubernetes"},
	{"bin/umount", "required by systemd and Kubernetes"},
	{"bin/systemctl", "required by the agent to start K3s"},
	{"sbin/modprobe", "required to load kernel modules"},
	{"sbin/iptables", ""},
	{"sbin/ip", ""},
}

// checkPrograms checks that the essential programs and their interpreters exist.
func (c *checker) checkPrograms() {
	withSystemd := c.root.hasSystemd()
	reported := map[string]bool{} // most programs share one dynamic linker
	for _, p := range essentialPrograms {
		name := p.path
		err := c.root.checkExecutable(name)
		if err != nil && p.reason == "" {
			name = path.Join("usr", name)
			err = c.root.checkExecutable(name)
		}
		if err != nil {
			if p.reason != "" && withSystemd { // other init systems may not need it
				c.failf(name, "%s (%s)", describeError(err), p.reason)
			}
			continue
		}
		if missing := c.root.missingInterpreter(name); missing != "" && !reported[missing] {
			reported[missing] = true
			c.failf(name, "needs %s, which is missing", missing)
		}
	}
}

// checkK3s checks the format of K3s, which is optional and may be a script.
func (c *checker) checkK3s() {
	start := c.root.head(k3sPath)
	err := c.checkPlatform(image.ELFPlatform(start))
	if c.root.checkExecutable(k3sPath) == nil && !bytes.HasPrefix(start, scriptMagic) {
		err = c.checkELF(start)
	}
	if err != nil {
		c.failf(k3sPath, "%s", err)
	}
}

// missingInterpreter returns the path of the binary's dynamic linker or script interpreter if that is missing, or "".
func (r *rootDir) missingInterpreter(name string) string {
	for range 5 { // an interpreter may itself be a script
		name = r.interpreter(name)
		if name == "" {
			return ""
		}
		if _, err := r.Stat(strings.TrimPrefix(name, "/")); err != nil {
			return name
		}
	}
	return ""
}

func (r *rootDir) interpreter(name string) string {
	if script, ok := bytes.CutPrefix(r.head(name), scriptMagic); ok {
		line, _, _ := bytes.Cut(script, []byte("\n"))
		if words := strings.Fields(string(line)); len(words) > 0 {
			return words[0]
		}
		return ""
	}
	f, err := r.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	exe, err := elf.NewFile(f)
	if err != nil {
		return ""
	}
	for _, part := range exe.Progs {
		if part.Type == elf.PT_INTERP && part.Filesz < unix.PathMax-1 {
			text, _ := io.ReadAll(part.Open()) // a truncated path is reported as missing
			return string(bytes.TrimRight(text, "\x00"))
		}
	}
	return ""
}

var scriptMagic = []byte("#!")

// head returns the first 256 bytes of a file, which is as much as the kernel uses to detect its format.
func (r *rootDir) head(name string) []byte {
	f, err := r.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	start := make([]byte, 256)
	n, _ := io.ReadFull(f, start) // it may be shorter
	return start[:n]
}
