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

// NodeIdentity lists the data that identifies a node in its site. It lets a package-installed node remain the same node
// after a takeover.
type NodeIdentity struct {
	Name string // hostname
	// Paths are absolute file and directory paths. Missing ones are skipped.
	Paths []string
	// Exclude lists paths under Paths that are not preserved.
	Exclude []string
}

const (
	identityArchive = ".identity.tar"
	// identityArchivePath is the archive's path in the installed system.
	identityArchivePath = "/usr/local/" + identityArchive
	// restoreIdentityCmd runs on the installed system's first boot, before the agent, and again after a power cut. It
	// deletes the archive so that old files never overwrite the agent's newer state.
	restoreIdentityCmd = "tar -xpf " + identityArchivePath + " -C / && sync && rm " + identityArchivePath + " && sync"
)

// walk calls fn for every file to archive.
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
			return fmt.Errorf("read the node's identity: %w", err)
		}
	}
	return nil
}

// size returns the total size of the files in bytes.
func (id NodeIdentity) size(root string) (all int64, err error) {
	err = id.walk(root, func(_ string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			all += info.Size()
		}
		return nil
	})
	return all, err
}

// pack returns a tar archive of the files, which must not be modified meanwhile.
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
		header.Uname, header.Gname = "", "" // the new system may map these names to other IDs
		if err := w.WriteHeader(header); err != nil || !info.Mode().IsRegular() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close() // read-only
		_, err = io.Copy(w, file)
		return err
	})
	err = errors.Join(err, w.Close()) // writes the trailer
	return packed.Bytes(), err
}

// cmdlineFile stores the kernel command line of a deferred takeover.
const cmdlineFile = "cmdline"

// deferUntilReboot keeps the received files until the node's coordinated reboot.
func (h Host) deferUntilReboot(ctx context.Context, line string, out io.Writer) error {
	// Move the files, so that the session script does not delete them when it exits.
	pendingDir := filepath.Join(filepath.Dir(h.dir), "muster-waits-"+filepath.Ext(h.dir)[1:])
	err := os.WriteFile(filepath.Join(h.dir, cmdlineFile), []byte(line), 0o600)
	err = errors.Join(err, h.kernel.Unload()) // the node's data keeps changing until the reboot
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

// Finish completes a deferred takeover. It runs during a reboot, after all site services have stopped. If it returns,
// the old system boots again.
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

// takeoverUnit waits for the node to reboot. It stops after everything except the basic system, so Kubernetes and the
// agent are no longer writing.
const takeoverUnit = "muster-takeover.service"

// scheduleReboot installs takeoverUnit and queues a coordinated reboot with `muster node reboot`. The node keeps working
// until then, and a power cut cancels the takeover.
func scheduleReboot(ctx context.Context, dir string, identity *NodeIdentity) (reason string, err error) {
	muster := filepath.Join(dir, "muster")
	unit := fmt.Sprintf(`[Unit]
Description=Muster takeover at the next reboot
DefaultDependencies=no
Conflicts=shutdown.target
Before=shutdown.target basic.target
RequiresMountsFor=%[1]s %[3]s

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=%[2]s internal takeover-host --leave %[1]s
TimeoutStopSec=15min
StandardOutput=journal+console
StandardError=journal+console
`, dir, muster, strings.Join(identity.Paths, " "))
	// Stop any earlier unit before systemd loads this one. Otherwise stopping it would remove the new files.
	_, _ = host.Systemctl(ctx, "stop", takeoverUnit) // usually there is none
	if err := os.WriteFile("/run/systemd/system/"+takeoverUnit, []byte(unit), 0o644); err != nil {
		return "", err
	}
	if _, err := host.Systemctl(ctx, "daemon-reload"); err != nil {
		return "", err
	}
	if _, err := host.Systemctl(ctx, "restart", takeoverUnit); err != nil {
		return "", err
	}
	out, err := exec.CommandContext(ctx, muster, "node", "reboot").CombinedOutput() // the user needs both streams
	if reason = strings.TrimSpace(string(out)); err != nil {
		return "", fmt.Errorf("%s node reboot: %w: %s", muster, err, reason)
	}
	return reason, nil
}

// isRebooting reports whether the machine is rebooting. The unit also stops on poweroff, or on request.
func isRebooting(ctx context.Context) bool {
	jobs, err := host.Systemctl(ctx, "list-jobs", "--plain", "--no-legend")
	return err == nil && strings.Contains(jobs, " reboot.target ")
}
