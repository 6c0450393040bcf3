package image

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	maxPathLength = 4095 // PATH_MAX without its NUL
	maxNameLength = 255  // NAME_MAX
	maxEntries    = 1 << 20

	whiteoutPrefix = ".wh."
	opaqueMarker   = ".wh..wh..opq"
	metaPrefix     = ".wh..wh."
	xattrPrefix    = "SCHILY.xattr."
	aclPrefix      = "SCHILY.acl." // access lists as text, which GNU tar and bsdtar write

	// What GNU tar writes for --listed-incremental and --label.
	typeDumpDir = 'D'
	typeLabel   = 'V'

	// nobody owns what has an owner that Linux cannot store. The kernel shows the same number for
	// such (fs.overflowuid).
	nobody = 65534
)

// entry is one thing that a layer says, its names checked.
type entry struct {
	*tar.Header
	name   string // relative and clean; empty is the root
	target string // of a hard link, the same form

	whiteout      bool     // name is to vanish
	opaque        bool     // what lower layers put into the directory name is to vanish
	opaqueDir     bool     // a directory that is opaque by itself
	skippedXattrs []string // attributes that this system does not know
	content       io.Reader
}

// budget is what may still be unpacked, and what doing so may cost. It is that of all layers together: who makes an
// image may be an enemy, and the agent of a small machine unpacks it.
type budget struct {
	bytes   int64
	entries int
	memory  int64 // bytes of names, links, attributes and the like, which stay in memory
	steps   int64 // names looked up on the way to entries
}

const (
	// maxMetadataBytes is what half a million entries with names as in a root file system take.
	maxMetadataBytes = 48 << 20
	// maxSteps take a few seconds. Without links a root file system of a million entries needs a tenth.
	maxSteps = 1 << 27
)

func newBudget(bytes int64) *budget {
	return &budget{bytes: bytes, entries: maxEntries, memory: maxMetadataBytes, steps: maxSteps}
}

func (b *budget) chargeEntry(h *tar.Header) error {
	b.entries--
	b.bytes -= h.Size
	if b.entries < 0 || h.Size < 0 || b.bytes < 0 {
		return fmt.Errorf("%w: at %q", ErrTooLarge, sanitize.Truncate(h.Name))
	}
	kept := len(h.Name) + len(h.Linkname)
	for key, value := range h.PAXRecords { // names are among them once more, and are not kept twice
		if strings.HasPrefix(key, xattrPrefix) {
			kept += len(key) + len(value)
		}
	}
	return b.chargeMemory(kept)
}

// chargeMemory takes so many bytes of memory.
func (b *budget) chargeMemory(n int) error {
	if b.memory -= int64(n); b.memory < 0 {
		return fmt.Errorf("%w: names, links and attributes of more than %d MiB", ErrTooCostly, maxMetadataBytes>>20)
	}
	return nil
}

// chargeSteps takes so many lookups of a name.
func (b *budget) chargeSteps(n int) error {
	if b.steps -= int64(n); b.steps < 0 {
		return fmt.Errorf("%w: its links and whiteouts take too many steps", ErrTooCostly)
	}
	return nil
}

// eachEntry calls do for every entry of a tar. With layered, whiteouts are understood; a plain tree has none.
func eachEntry(ctx context.Context, r io.Reader, layered bool, b *budget, do func(*entry) error) error {
	// The headers are paid for too: a tar of nothing but headers is a bomb as well.
	t := tar.NewReader(contextReader{ctx, r})
	for {
		h, err := t.Next()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return classifyReadError(ctx, err)
		case h.Typeflag == tar.TypeXGlobalHeader:
			continue
		}
		e, err := parseEntry(h, layered)
		if err != nil {
			return err
		}
		if e == nil {
			continue
		}
		if err := b.chargeEntry(h); err != nil {
			return err
		}
		e.content = t
		err = do(e)
		if err == nil && e.opaqueDir {
			err = do(&entry{Header: h, name: e.name, opaque: true})
		}
		if err != nil {
			return fmt.Errorf("%q: %w", sanitize.Truncate(h.Name), classifyReadError(ctx, err))
		}
	}
}

// classifyReadError gives the errors of tar and of decompression, which do not say whose fault they are, their sentinel.
func classifyReadError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("%w: %w", ErrTruncated, err)
	case isAny(err, tar.ErrHeader, tar.ErrFieldTooLong, tar.ErrInsecurePath):
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return err
}

// parseEntry returns nil for what is to be ignored.
func parseEntry(h *tar.Header, layered bool) (*entry, error) {
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeDir, tar.TypeSymlink, tar.TypeLink, tar.TypeChar, tar.TypeBlock, tar.TypeFifo,
		tar.TypeGNUSparse:
	case tar.TypeCont: // a file whose blocks were to lie side by side
		h.Typeflag = tar.TypeReg
	case typeDumpDir:
		h.Typeflag = tar.TypeDir
	case typeLabel:
		return nil, nil
	default:
		return nil, fmt.Errorf("%q: %w: entry of type %q", sanitize.Truncate(h.Name), ErrMalformed, h.Typeflag)
	}
	e := &entry{Header: h}
	var err error
	if e.name, err = cleanName(h.Name); err != nil {
		return nil, err
	}
	if e.name == "" && h.Typeflag != tar.TypeDir {
		return nil, fmt.Errorf("%w: the root is not a directory", ErrUnsafe)
	}
	switch h.Typeflag {
	case tar.TypeLink:
		if e.target, err = cleanName(h.Linkname); err != nil {
			return nil, fmt.Errorf("%q links to %w", sanitize.Truncate(h.Name), err)
		}
	case tar.TypeSymlink:
		if h.Linkname == "" || len(h.Linkname) > maxPathLength || strings.Contains(h.Linkname, "\x00") {
			return nil, fmt.Errorf("%q: %w: link to %q",
				sanitize.Truncate(h.Name), ErrMalformed, sanitize.Truncate(h.Linkname))
		}
	}
	if h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeGNUSparse {
		h.Size = 0 // some writers give links the size of their target
	}
	h.Uid, h.Gid = clampOwner(h.Uid), clampOwner(h.Gid)
	if err := e.filterAttributes(); err != nil {
		return nil, fmt.Errorf("%q: %w", sanitize.Truncate(h.Name), err)
	}
	if !layered {
		return e, nil
	}
	return e.parseWhiteout()
}

func clampOwner(id int) int {
	if id < 0 || id >= math.MaxUint32 {
		return nobody
	}
	return id
}

// keptXattrPrefixes that are kept; those of macOS and of other file systems mean nothing here.
var keptXattrPrefixes = []string{"user.", "security.", "system.posix_acl_"}

// filterAttributes takes out what this system does not know, and what overlayfs keeps for itself: that is in an archive
// of an upper directory, and a tree must not have it.
func (e *entry) filterAttributes() error {
	for _, key := range slices.Sorted(maps.Keys(e.PAXRecords)) {
		name, isAttribute := strings.CutPrefix(key, xattrPrefix)
		space, own, _ := strings.Cut(name, ".overlay.")
		isOverlay := own != "" && (space == "trusted" || space == "user")
		switch {
		case !isAttribute && !strings.HasPrefix(key, aclPrefix):
			continue
		case !isAttribute: // an access list as text
			e.skippedXattrs = append(e.skippedXattrs, name)
		case isOverlay && (own == "redirect" || own == "metacopy"):
			return fmt.Errorf("%w: attribute %q: its content is in another place", ErrUnsafe, sanitize.Truncate(name))
		case isOverlay:
			if own == "opaque" && e.PAXRecords[key] == "y" && e.Typeflag == tar.TypeDir {
				e.opaqueDir = true
			}
		case slices.ContainsFunc(keptXattrPrefixes, func(p string) bool { return strings.HasPrefix(name, p) }):
			continue
		default:
			e.skippedXattrs = append(e.skippedXattrs, name)
		}
		delete(e.PAXRecords, key)
	}
	return nil
}

// parseWhiteout understands what a layer says of those below it: as the OCI does (.wh.NAME), and as overlayfs has it on the
// disk (a device 0:0). It returns nil for what is to be ignored.
func (e *entry) parseWhiteout() (*entry, error) {
	dir, base := path.Split(e.name)
	switch hidden, ok := strings.CutPrefix(base, whiteoutPrefix); {
	case !ok:
		e.whiteout = e.Typeflag == tar.TypeChar && e.Devmajor == 0 && e.Devminor == 0
	case base == opaqueMarker:
		e.name, e.opaque = strings.TrimSuffix(dir, "/"), true
	case strings.HasPrefix(base, metaPrefix):
		return nil, nil // what aufs kept for itself
	case hidden == "", hidden == ".", hidden == "..":
		return nil, fmt.Errorf("%q: %w: whiteout of a directory that is not its own",
			sanitize.Truncate(e.Name), ErrUnsafe)
	default:
		e.name, e.whiteout = dir+hidden, true
	}
	return e, nil
}

// cleanName returns a name as it is below the root of the image, which "/" and "./" at its beginning mean. It refuses
// what leads out of the tree; the kernel would keep it inside anyway.
func cleanName(name string) (string, error) {
	switch {
	case name == "" || strings.Contains(name, "\x00"):
		return "", fmt.Errorf("%q: %w: no name", sanitize.Truncate(name), ErrMalformed)
	case len(name) > maxPathLength:
		return "", fmt.Errorf("%q: %w: name of %d bytes", sanitize.Truncate(name), ErrMalformed, len(name))
	}
	clean := path.Clean(strings.TrimLeft(name, "/"))
	for part := range strings.SplitSeq(clean, "/") {
		if part == ".." {
			return "", fmt.Errorf("%q: %w: leads out of the image", sanitize.Truncate(name), ErrUnsafe)
		}
		if len(part) > maxNameLength {
			return "", fmt.Errorf("%q: %w: name of %d bytes", sanitize.Truncate(name), ErrMalformed, len(part))
		}
	}
	if clean == "." {
		return "", nil
	}
	return clean, nil
}

// contextReader makes reading end with its context.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c contextReader) Read(p []byte) (int, error) {
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	return c.r.Read(p)
}
