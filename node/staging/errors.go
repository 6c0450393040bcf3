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

// A cause is a sentinel error that survives the process boundary, where it travels by name.
type cause struct {
	name string
	err  error
	code condition.Code
}

// causes are ordered by precedence: an error may have several, and the first one decides its condition.
var causes = []cause{
	{"killed", process.ErrKilled, condition.StagingWorkerKilled},
	{"invalid", ErrInvalid, condition.ImagePolicyInvalid},
	{"disk-full", unix.ENOSPC, condition.ImageCacheFull},
	{"busy", upgrade.ErrBusy, condition.StagingBusy},
	{"contract", upgrade.ErrContract, condition.ImageUnbootable},
	{"slot-full", upgrade.ErrNoSpace, condition.ImageTooLarge},
	{"unsigned", image.ErrUnsigned, condition.ImageSignatureRejected},
	{"signature", image.ErrSignature, condition.ImageSignatureRejected},
	{"platform", image.ErrPlatform, condition.ImageUnbootable},
	{"no-tls", image.ErrNoTLS, condition.RegistryUntrusted},
	{"unknown-ca", image.ErrUnknownAuthority, condition.RegistryUntrusted},
	{"certificate", image.ErrCertificate, condition.RegistryUntrusted},
	{"denied", image.ErrDenied, condition.RegistryAccessDenied},
	{"unreachable", image.ErrUnreachable, condition.RegistryUnreachable},
	{"truncated", image.ErrTruncated, condition.ImageCorrupt},
	{"digest", image.ErrDigest, condition.ImageCorrupt},
	{"not-found", image.ErrNotFound, condition.ImageNotFound},
	{"refused", upgrade.ErrRefused, condition.StagingFailed},
}

// Condition describes why the image with this version could not be staged.
func Condition(version string, err error) condition.Condition {
	text := err.Error()
	if remote := new(workerError); errors.As(err, &remote) {
		text = remote.Message // the condition has its own remedy
	}
	c := condition.StagingFailed.New("image", version, "error", text)
	if i := slices.IndexFunc(causes, func(c cause) bool { return errors.Is(err, c.err) }); i >= 0 {
		c.Code = causes[i].code // all of them have the same arguments
	}
	return c
}

// workerError is an error that occurred in the worker. It matches the same [causes] as the original.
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
	for _, c := range causes {
		if errors.Is(err, c.err) {
			e.Causes = append(e.Causes, c.name)
		}
	}
	return e
}

// Error returns the message, and the remedy if there is one.
func (e *workerError) Error() string {
	for _, c := range causes {
		if slices.Contains(e.Causes, c.name) {
			remedy := condition.Condition{Code: c.code}.Report(nil).Remedy
			return strings.TrimSuffix(strings.TrimSpace(e.Message+". "+remedy), ".")
		}
	}
	return e.Message
}

func (e *workerError) Unwrap() (sentinels []error) {
	for _, c := range causes {
		if slices.Contains(e.Causes, c.name) {
			sentinels = append(sentinels, c.err)
		}
	}
	return sentinels
}
