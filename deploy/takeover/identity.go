package takeover

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/deploy/installer"
	"github.com/muster-edge/muster/internal/host"
)

// NodeIdentity is what makes a machine the node that it is in its site. A machine that is a node by the package stays
// that node.
type NodeIdentity struct {
	Name string // what the machine is called
	// Paths are the files and folders, absolute. What is not there is left out.
	Paths []string
	// Exclude are paths below those that stay behind.
	Exclude []string
}

const (
	identityArchive = ".identity.tar"
	// identityArchivePath is where the installed system has it.
	identityArchivePath = "/usr/local/" + identityArchive
	// restoreIdentityCmd runs with the first start of that system, before its agent does. After a power cut it runs
	// again. Once the agent has written more, the old files must not come back.
	restoreIdentityCmd = "tar -xpf " + identityArchivePath + " -C / && sync && rm " + identityArchivePath + " && sync"
)

// walk calls fn with all that is to be packed.
func (id NodeIdentity) walk(root string, fn func(path string, info fs.FileInfo) error) error {
	for _, top := range id.Paths {
		err := filepath.WalkDir(root+top, func(path string, e fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if slices.Contains(id.Exclude, strings.TrimPrefix(path, root)) {
				if e.IsDir() {
					return fs.SkipDir
				}
				return nil
			}
			info, err := e.Info()
			if err != nil || info.Mode()&(fs.ModeSocket|fs.ModeNamedPipe|fs.ModeDevice) != 0 {
				return err
			}
			return fn(path, info)
		})
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("look at what the machine is in its site: %w", err)
		}
	}
	return nil
}

// size in bytes is what the files take.
func (id NodeIdentity) size(root string) (all int64, err error) {
	err = id.walk(root, func(_ string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			all += info.Size()
		}
		return nil
	})
	return all, err
}

// pack makes a tar of the files. Nothing may write to them meanwhile.
func (id NodeIdentity) pack(root string) ([]byte, error) {
	var packed bytes.Buffer
	w := tar.NewWriter(&packed)
	err := id.walk(root, func(path string, info fs.FileInfo) error {
		target := ""
		if info.Mode()&fs.ModeSymlink != 0 {
			var err error
			if target, err = os.Readlink(path); err != nil {
				return err
			}
		}
		header, err := tar.FileInfoHeader(info, target)
		if err != nil {
			return err
		}
		header.Name = strings.TrimPrefix(path, root+"/")
		header.Uname, header.Gname = "", "" // the next system may have other numbers for them
		if err := w.WriteHeader(header); err != nil || !info.Mode().IsRegular() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close() // only read
		_, err = io.Copy(w, file)
		return err
	})
	err = errors.Join(err, w.Close()) // which writes the end
	return packed.Bytes(), err
}

// cmdlineFile has the command line for a system that waits.
const cmdlineFile = "cmdline"

// deferUntilReboot keeps what came for the turn of this node.
func (h Host) deferUntilReboot(ctx context.Context, line string, out io.Writer) error {
	// Where no script of a session removes it.
	pendingDir := filepath.Join(filepath.Dir(h.dir), "muster-waits-"+filepath.Ext(h.dir)[1:])
	err := os.WriteFile(filepath.Join(h.dir, cmdlineFile), []byte(line), 0o600)
	err = errors.Join(err, h.kernel.Unload()) // what this node is changes until then
	if err == nil {
		err = os.Rename(h.dir, pendingDir)
	}
	var r result
	if err == nil {
		if r.WaitingFor, err = h.scheduleReboot(ctx, pendingDir, h.identity); err != nil {
			err = errors.Join(err, os.RemoveAll(pendingDir))
		}
	}
	if err != nil {
		r.Error = err.Error()
	}
	return send(out, r)
}

// Finish is called while this node restarts, and nothing of its site runs any more. It returns when the old system is
// to start again.
func (h Host) Finish(ctx context.Context) error {
	var err error
	if h.identity != nil && isRebooting(ctx) {
		err = h.finish(ctx)
	}
	return errors.Join(err, os.RemoveAll(h.dir))
}

func (h Host) finish(ctx context.Context) error {
	kernel, initrd := filepath.Join(h.dir, "kernel"), filepath.Join(h.dir, "initrd")
	line, err := os.ReadFile(filepath.Join(h.dir, cmdlineFile))
	if err != nil {
		return err
	}
	packed, err := h.identity.pack(h.root)
	if err == nil {
		err = addFiles(initrd, map[string][]byte{"local/" + filepath.Base(installer.PreservedDir) + "/" + identityArchive: packed})
	}
	if err == nil {
		err = h.kernel.Load(kernel, initrd, string(line))
	}
	return h.start(ctx, err)
}

// takeoverUnit waits for the restart of a node. It ends after everything but the basic system: Kubernetes and the agent
// write nothing any more.
const takeoverUnit = "muster-takeover.service"

// scheduleReboot has the machine leave its system when its site can spare it: when it restarts for `muster reboot`.
// Until then the node works on, and a power cut takes all of this back.
func scheduleReboot(ctx context.Context, dir string, identity *NodeIdentity) (reason string, err error) {
	muster := filepath.Join(dir, "muster")
	unit := fmt.Sprintf(`[Unit]
Description=Muster takes this machine over when it restarts
DefaultDependencies=no
Conflicts=shutdown.target
Before=shutdown.target basic.target
RequiresMountsFor=%[1]s %[3]s

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=%[2]s deploy takeover-host --leave %[1]s
TimeoutStopSec=15min
StandardOutput=journal+console
StandardError=journal+console
`, dir, muster, strings.Join(identity.Paths, " "))
	// One that waits already ends before systemd knows of this one: else its end would remove what has just come.
	_, _ = host.Systemctl(ctx, "stop", takeoverUnit) // mostly there is none
	if err := os.WriteFile("/run/systemd/system/"+takeoverUnit, []byte(unit), 0o644); err != nil {
		return "", err
	}
	if _, err := host.Systemctl(ctx, "daemon-reload"); err != nil {
		return "", err
	}
	if _, err := host.Systemctl(ctx, "restart", takeoverUnit); err != nil {
		return "", err
	}
	out, err := exec.CommandContext(ctx, muster, "reboot").CombinedOutput() // the user needs both streams
	if reason = strings.TrimSpace(string(out)); err != nil {
		return "", fmt.Errorf("%s reboot: %w: %s", muster, err, reason)
	}
	return reason, nil
}

// isRebooting tells whether this machine is restarting: it may also be switched off, or somebody stops the unit.
func isRebooting(ctx context.Context) bool {
	jobs, err := host.Systemctl(ctx, "list-jobs", "--plain", "--no-legend")
	return err == nil && strings.Contains(jobs, " reboot.target ")
}
