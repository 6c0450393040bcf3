package cmdutil

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// usageErrors and refusalErrors select the exit code for image and disk errors, and hints supplies the next step.
// Registry errors have no entry: their next step depends on what was tried, so package image adds it.
var (
	usageErrors = []error{
		image.ErrReference, image.ErrAmbiguous, deploy.ErrFirmware, deploy.ErrNotADisk, deploy.ErrNotAFile,
		deploy.ErrNotADiskImage, deploy.ErrTooSmall, bundle.ErrNotBundle,
	}
	refusalErrors = []error{
		upgrade.ErrRefused, upgrade.ErrBusy, image.ErrUnsigned, image.ErrSignature, deploy.ErrInUse, deploy.ErrDeclined,
	}
	hints = []struct {
		err  error
		text string
	}{
		{
			upgrade.ErrNotBooted,
			"Muster does not manage this machine's OS. See `muster os install --help` to install the Muster OS image",
		},
		{upgrade.ErrBusy, "wait for it to finish, or run `muster rollout undo` if a rollout started it"},
		{upgrade.ErrContract, "run `muster image check IMAGE` to validate an image before installing it"},
		{upgrade.ErrNoSpace, "use a smaller image, or reinstall on a larger disk (`muster os install`)"},
		{
			upgrade.ErrNoMounts,
			"a container needs --privileged (`docker run`, `sudo podman run`), privileged = true in " +
				"config.toml (GitLab Runner) or privileged: true (Kubernetes)",
		},
		{upgrade.ErrDamaged, "run `muster os status --verify` to check every slot"},
		{image.ErrPlatform, "use an image built for this architecture, or set --platform if the command supports it"},
		{image.ErrNotPushed, "for a local image, run `podman save -o os.tar NAME` (or docker save) and use ocifile:os.tar"},
		{image.ErrTruncated, "copy, fetch or push the image again"},
		{image.ErrDigest, "the image was corrupted at the source or in transit. Push it again, or use another mirror"},
		{image.ErrUnsafe, "do not use this image"},
		{deploy.ErrNoXorriso, "install it: `apt-get install xorriso` (Debian, Ubuntu), `dnf install xorriso` (Fedora)"},
		{smoketest.ErrNoQEMU, "install it: `apt-get install qemu-system-x86 ovmf` (Debian, Ubuntu; " +
			"for arm64 qemu-system-arm qemu-efi-aarch64), `dnf install qemu-system-x86 edk2-ovmf` " +
			"(Fedora; qemu-system-aarch64 edk2-aarch64)"},
		{smoketest.ErrNoUEFI, "install it: `apt-get install ovmf` (Debian, Ubuntu; for arm64 qemu-efi-aarch64), " +
			"`dnf install edk2-ovmf` (Fedora; edk2-aarch64)"},
		{deploy.ErrNoISOLoader, "to restore GRUB, run /usr/lib/muster/adopt from a Muster OS image"},
		{deploy.ErrTooSmall, "use a larger disk or --size, or reduce install.partitions"},
		{deploy.ErrNotADiskImage, "`muster deploy disk` builds a disk image from an OS image"},
		{deploy.ErrReadBack, "the USB drive, SD card or reader is faulty, or smaller than it reports. Use another one"},
		{unix.EBUSY, "another process is using the device or mount. Run the same command again"},
		{fs.ErrPermission, "run it as root"},
	}
)

// OSError adds an exit code and a hint to an error about images, slots or disks.
func OSError(err error) error {
	if err == nil || errors.As(err, new(*api.ExitError)) {
		return err
	}
	if errors.Is(err, staging.ErrInvalid) {
		return UsageError(err)
	}
	matches := func(target error) bool { return errors.Is(err, target) }
	code := api.ExitFailed
	switch {
	case slices.ContainsFunc(usageErrors, matches):
		code = api.ExitUsage
	case slices.ContainsFunc(refusalErrors, matches):
		code = api.ExitRefused
	}
	switch {
	case errors.As(err, new(*image.NoSpaceError)): // already includes a hint
	case fetch.DescribeClockSkew(err) != "":
		err = fmt.Errorf("%w; %s", err, fetch.DescribeClockSkew(err))
	case errors.Is(err, unix.ENOSPC):
		err = fmt.Errorf("%w; free some disk space and try again", err)
	case errors.Is(err, exec.ErrNotFound):
		err = addMissingToolHint(err)
	default:
		for _, a := range hints {
			alreadyRoot := errors.Is(a.err, fs.ErrPermission) && os.Geteuid() == 0
			if matches(a.err) && !alreadyRoot {
				err = fmt.Errorf("%w; %s", err, a.text)
				break
			}
		}
	}
	return &api.ExitError{Code: code, Err: err}
}

// toolPackages maps external programs to the packages that provide them.
var toolPackages = map[string]string{
	"mkfs.ext4": "e2fsprogs", "e2fsck": "e2fsprogs", "resize2fs": "e2fsprogs", "ssh": "the OpenSSH client",
}

// systemDirs are directories with programs that are not in an ordinary user's PATH on Debian.
var systemDirs = []string{"/usr/sbin", "/sbin"}

// addMissingToolHint says how to get the program that was not found.
func addMissingToolHint(err error) error {
	missing, ok := errors.AsType[*exec.Error](err)
	if !ok {
		return err
	}
	for _, dir := range systemDirs {
		if _, absent := exec.LookPath(filepath.Join(dir, missing.Name)); absent == nil {
			return fmt.Errorf("%w; it is installed in %s, so add that directory to PATH", err, dir)
		}
	}
	if name, known := toolPackages[missing.Name]; known {
		return fmt.Errorf("%w; install %s", err, name)
	}
	return err
}
