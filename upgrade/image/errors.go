package image

import (
	"errors"
	"slices"
	"strings"
)

// What callers branch on. The errors that wrap them say which image, blob or path.
var (
	// ErrReference says that a reference cannot be understood.
	ErrReference = errors.New("not an image reference")
	// ErrNotFound says that the registry, folder or file does not hold the image.
	ErrNotFound = errors.New("no such image")
	// ErrAmbiguous says that a layout or archive holds several images and nothing says which is meant;
	// the text lists them.
	ErrAmbiguous = errors.New("it holds several images")
	// ErrUnreachable says that a registry did not answer, or stopped answering; trying later may help.
	ErrUnreachable = errors.New("registry out of reach")
	// ErrDenied says that a registry refused to hand out the image.
	ErrDenied = errors.New("registry refused")
	// ErrNotPushed says that Docker and Podman give such a name to what they build, so that it may be in no registry. It
	// comes with the registry's error.
	ErrNotPushed = errors.New("images that were built here and never pushed have such names")
	// ErrNoTLS says that a registry has no TLS, and that plain HTTP was not allowed. It comes with ErrDenied, as
	// do the two after it.
	ErrNoTLS = errors.New("it has no TLS, and plain HTTP was not allowed")
	// ErrUnknownAuthority says that a registry's certificate was made by an authority that this machine does not trust.
	ErrUnknownAuthority = errors.New("its certificate is of an authority that this machine does not trust")
	// ErrCertificate says that a registry's certificate is for another name or time.
	ErrCertificate = errors.New("its certificate does not hold")
	// ErrPlatform says that the image is not for the wanted platform; the text names what is offered.
	ErrPlatform = errors.New("wrong platform")
	// ErrDigest says that content is not what its digest says.
	ErrDigest = errors.New("content does not match its digest")
	// ErrTruncated says that content ended before its announced size.
	ErrTruncated = errors.New("content is truncated")
	// ErrUnsigned says that a signature was demanded and there is none.
	ErrUnsigned = errors.New("image is not signed")
	// ErrSignature says that there are signatures and none is valid under the key.
	ErrSignature = errors.New("no valid signature")
	// ErrMalformed says that a manifest, layer or archive cannot be what it claims to be.
	ErrMalformed = errors.New("malformed image")
	// ErrUnsafe says that a layer tried to reach out of the tree.
	ErrUnsafe = errors.New("unsafe path in image")
	// ErrTooLarge says that an image holds more than it announced, or more than can be meant.
	ErrTooLarge = errors.New("image is too large")
	// ErrTooCostly says that unpacking an image would take more memory or time than any root file system needs.
	ErrTooCostly = errors.New("image takes too much memory or time to unpack")
)

// isAny reports whether err matches one of targets.
func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// multiError are errors that were met side by side, told in one line.
type multiError []error

func (m multiError) Error() string {
	texts := make([]string, len(m))
	for i, err := range m {
		texts[i] = err.Error()
	}
	return strings.Join(texts, "; ")
}

func (m multiError) Unwrap() []error { return m }
