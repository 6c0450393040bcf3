package staging

import (
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

var (
	// ErrInvalid marks a mistake in the request or in the configuration.
	ErrInvalid = errors.New("invalid request or configuration")
	// ErrProtocol means that the worker's output is not a sequence of messages that ends with one result or error.
	ErrProtocol = errors.New("invalid output from the staging worker")
)

// invalid adds [ErrInvalid] to err without changing its text.
func invalid(err error) error { return invalidError{err} }

type invalidError struct{ error }

func (e invalidError) Unwrap() []error { return []error{ErrInvalid, e.error} }

// sentinels are the errors that survive the process boundary, keyed by their wire names.
var sentinels = map[string]error{
	"invalid":     ErrInvalid,
	"disk-full":   unix.ENOSPC,
	"busy":        upgrade.ErrBusy,
	"refused":     upgrade.ErrRefused,
	"renumbered":  upgrade.ErrRenumbered,
	"contract":    upgrade.ErrContract,
	"slot-full":   upgrade.ErrNoSpace,
	"unsigned":    image.ErrUnsigned,
	"signature":   image.ErrSignature,
	"platform":    image.ErrPlatform,
	"no-tls":      image.ErrNoTLS,
	"unknown-ca":  image.ErrUnknownAuthority,
	"certificate": image.ErrCertificate,
	"denied":      image.ErrDenied,
	"unreachable": image.ErrUnreachable,
	"truncated":   image.ErrTruncated,
	"digest":      image.ErrDigest,
	"not-found":   image.ErrNotFound,
}

// Condition describes why the image with this version could not be staged.
func Condition(version string, err error) condition.Condition {
	var text string
	if remote := new(workerError); errors.As(err, &remote) {
		text = remote.Message // without the remedy, which the condition has, too
	} else {
		text = err.Error()
	}
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	// An error may have several causes. For example, a mirror's refusal matters more than an unreachable registry.
	switch {
	case is(process.ErrKilled):
		return condition.StagingWorkerKilled.New("image", version, "error", text)
	case is(ErrInvalid):
		return condition.ImagePolicyInvalid.New("image", version, "error", text)
	case is(unix.ENOSPC):
		return condition.ImageCacheFull.New("image", version, "error", text)
	case is(upgrade.ErrBusy):
		return condition.StagingBusy.New("image", version, "error", text)
	case is(upgrade.ErrContract, image.ErrPlatform):
		return condition.ImageUnbootable.New("image", version, "error", text)
	case is(upgrade.ErrRenumbered):
		return condition.ReleaseRenumbersUsers.New("image", version, "error", text)
	case is(upgrade.ErrNoSpace):
		return condition.ImageTooLarge.New("image", version, "error", text)
	case is(image.ErrUnsigned, image.ErrSignature):
		return condition.ImageSignatureRejected.New("image", version, "error", text)
	case is(image.ErrNoTLS, image.ErrUnknownAuthority, image.ErrCertificate):
		return condition.RegistryUntrusted.New("image", version, "error", text)
	case is(image.ErrDenied):
		return condition.RegistryAccessDenied.New("image", version, "error", text)
	case is(image.ErrUnreachable):
		return condition.RegistryUnreachable.New("image", version, "error", text)
	case is(image.ErrTruncated, image.ErrDigest):
		return condition.ImageCorrupt.New("image", version, "error", text)
	case is(image.ErrNotFound):
		return condition.ImageNotFound.New("image", version, "error", text)
	}
	return condition.StagingFailed.New("image", version, "error", text)
}

// workerError is an error that occurred in the worker. It matches the same [sentinels] as the original.
type workerError struct {
	Message string   `json:"message"`
	Causes  []string `json:"causes,omitempty"`
}

func newWorkerError(err error) *workerError {
	e := &workerError{Message: err.Error()}
	if skew := fetch.DescribeClockSkew(err); skew != "" {
		e.Message += "; " + skew
	}
	e.Message = sanitize.Line(e.Message) // it may quote a registry, or a file name in an image
	for name, sentinel := range sentinels {
		if errors.Is(err, sentinel) {
			e.Causes = append(e.Causes, name)
		}
	}
	return e
}

// Error returns the message, and the remedy if there is one.
func (e *workerError) Error() string {
	remedy := Condition("", e).Report(nil).Remedy.Text
	if remedy == "" {
		return e.Message
	}
	return e.Message + ". " + strings.TrimSuffix(remedy, ".")
}

// Is implements the interface of [errors.Is].
func (e *workerError) Is(target error) bool {
	return slices.ContainsFunc(e.Causes, func(name string) bool { return errors.Is(sentinels[name], target) })
}
