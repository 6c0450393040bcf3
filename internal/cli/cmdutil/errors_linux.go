package cmdutil

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// usageErrors and refusalErrors select the exit code for image and disk errors, and hints supplies the next step.
var (
	usageErrors = []error{
		image.ErrReference, image.ErrAmbiguous, deploy.ErrFirmware, deploy.ErrNotADisk, deploy.ErrNotAFile,
		deploy.ErrNotADiskImage, deploy.ErrTooSmall,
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
			"it keeps an operating system of its own, which Muster leaves alone; `muster install --help` says how a machine gets slots",
		},
		{upgrade.ErrBusy, "wait until it is done; `muster rollout stop` ends what the site itself fetches"},
		{upgrade.ErrContract, "`muster image check REF` looks at an image before it is installed"},
		{upgrade.ErrNoSpace, "use a smaller image, or install anew on a larger disk (`muster install`)"},
		{
			upgrade.ErrNoMounts,
			"run it as root. In a container that takes --privileged (`docker run`, `sudo podman run`), privileged = true in " +
				"config.toml (GitLab's runner) or privileged: true (Kubernetes)",
		},
		{exec.ErrNotFound, "mkfs.ext4 is in the package e2fsprogs: install it, and have /usr/sbin in PATH"},
		{upgrade.ErrDamaged, "`muster state --verify` looks at every slot"},
		{image.ErrUnsigned, "sign it (`cosign sign --key`), or take the key out of the command or the configuration"},
		{image.ErrSignature, "the image was signed by somebody else, or is not the one that was signed"},
		{image.ErrPlatform, "the image must be built for this processor; where the command has --platform, that can name another"},
		// These precede ErrUnreachable: if the upstream registry is unreachable, a mirror's refusal is the real cause.
		{image.ErrNoTLS, "--insecure, or an endpoint http://… in " + image.RegistriesFile + ", allows it"},
		{image.ErrUnknownAuthority, "put the certificate of your company's authority into ca_certs.trusted of the " +
			"configuration, or name its file as ca_file in " + image.RegistriesFile},
		{image.ErrCertificate, "ask for the registry by the name in its certificate, or renew that"},
		{
			image.ErrNotPushed,
			"`podman save -o box.tar NAME` (or docker save) makes a file of one: name ocifile:box.tar here. If it was pushed, it may " +
				"need a login, in ~/.docker/config.json",
		},
		{
			image.ErrDenied,
			"is it the right name, and does it need a login, in " + image.RegistriesFile + " or ~/.docker/config.json?",
		},
		{image.ErrUnreachable, "run the same command again when it answers: what was pulled so far is kept"},
		{image.ErrTruncated, "fetch or push the image again"},
		{image.ErrDigest, "the source or the way here is damaged: push the image again, or use another mirror"},
		{image.ErrUnsafe, "do not use this image"},
		{deploy.ErrNoXorriso, "install it: `apt-get install xorriso` (Debian, Ubuntu), `dnf install xorriso` (Fedora)"},
		{smoketest.ErrNoQEMU, "install it: `apt-get install qemu-system-x86 ovmf` (Debian, Ubuntu; " +
			"for arm64 qemu-system-arm qemu-efi-aarch64), `dnf install qemu-system-x86 edk2-ovmf` " +
			"(Fedora; qemu-system-aarch64 edk2-aarch64)"},
		{smoketest.ErrNoUEFI, "install it: `apt-get install ovmf` (Debian, Ubuntu; for arm64 qemu-efi-aarch64), " +
			"`dnf install edk2-ovmf` (Fedora; edk2-aarch64)"},
		{deploy.ErrNoISOLoader, "`deploy/os/adopt` makes GRUB anew where /usr/lib/muster/grub is gone"},
		{deploy.ErrNotADiskImage, "`muster deploy disk` makes one from an image"},
		{deploy.ErrReadBack, "the stick, card or reader is broken, or smaller than it says: use another one"},
		{unix.EBUSY, "a program has a file there open: run the same command again"},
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
		err = fmt.Errorf("%w; free some space there and try again", err)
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
