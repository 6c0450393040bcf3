package image

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

// openFiles opens a directory or a tar. A compressed tar is decompressed into scratch (empty: TempDir) until it is
// closed.
func openFiles(ctx context.Context, at, scratch string) (layoutFiles, error) {
	st, err := os.Stat(at)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, fmt.Errorf("%w: %w", ErrNotFound, err)
	case err != nil:
		return nil, err
	case st.IsDir():
		root, err := os.OpenRoot(at)
		if err != nil {
			return nil, err
		}
		return dirFiles{root}, nil
	}
	return openTarFiles(ctx, at, scratch)
}

// dirFiles is a layout in a directory.
type dirFiles struct{ root *os.Root }

func (d dirFiles) open(name string) (io.ReadCloser, int64, error) {
	f, err := d.root.Open(name)
	if err != nil {
		return nil, 0, err
	}
	st, err := f.Stat()
	if err == nil && !st.Mode().IsRegular() {
		err = fmt.Errorf("%s: %w: not a regular file", name, ErrMalformed)
	}
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, st.Size(), nil
}

func (d dirFiles) list(dir string) (names []string, _ error) {
	entries, err := fs.ReadDir(d.root.FS(), dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.Type().IsRegular() {
			names = append(names, path.Join(dir, e.Name()))
		}
	}
	return names, err
}

func (d dirFiles) close() error { return d.root.Close() }

// tarFiles is a layout in a tar, which is read in place.
type tarFiles struct {
	f     *os.File
	spans map[string]span
}

type span struct{ offset, size int64 }

func openTarFiles(ctx context.Context, at, scratch string) (_ layoutFiles, err error) {
	f, err := os.Open(at)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
		}
	}()
	start := make([]byte, len(xzMagic))
	_, err = io.ReadFull(f, start)
	packed := err == nil && IsCompressed(start)
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	if packed {
		plain, err := decompressToTemp(ctx, f, scratch)
		if err != nil {
			return nil, fmt.Errorf("decompress archive: %w", wrapNoSpace(err))
		}
		_ = f.Close() // read-only
		f = plain
	}
	t := &tarFiles{f: f, spans: map[string]span{}}
	links := map[string]string{} // older archives link identical layers to each other
	r := tar.NewReader(contextReadSeeker{contextReader{ctx, f}, f})
	for n := 0; ; n++ {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if errors.Is(err, io.ErrUnexpectedEOF) && n > 0 { // a shorter file may be anything
			return nil, fmt.Errorf("read archive: %w", ErrTruncated)
		}
		if err != nil {
			return nil, fmt.Errorf("read archive: %w: %w", ErrMalformed, err)
		}
		if n > 1<<16 {
			return nil, fmt.Errorf("read archive: %w: more than %d entries", ErrTooLarge, 1<<16)
		}
		name := archivePath(h.Name)
		switch h.Typeflag {
		case tar.TypeReg:
			offset, err := f.Seek(0, io.SeekCurrent)
			if err != nil {
				return nil, err
			}
			t.spans[name] = span{offset, h.Size}
		case tar.TypeSymlink:
			links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeLink:
			links[name] = archivePath(h.Linkname)
		}
	}
	for name, target := range links {
		if s, ok := t.spans[target]; ok {
			t.spans[name] = s
		}
	}
	t.spans = trimLayoutDir(t.spans)
	return t, nil
}

// trimLayoutDir handles `tar -cf FILE DIR`: if the archive's only layout is in a directory, that becomes the root.
func trimLayoutDir(spans map[string]span) map[string]span {
	var dirs []string
	for name := range spans {
		if dir, file := path.Split(name); file == "oci-layout" || name == "index.json" || name == "manifest.json" {
			dirs = append(dirs, dir)
		}
	}
	if len(dirs) != 1 {
		return spans
	}
	trimmed := map[string]span{}
	for name, s := range spans {
		if below, ok := strings.CutPrefix(name, dirs[0]); ok {
			trimmed[below] = s
		}
	}
	return trimmed
}

// archivePath returns name relative to the archive's root, without a leading "/" or "./".
func archivePath(name string) string { return strings.TrimPrefix(path.Clean("/"+name), "/") }

// decompressToTemp decompresses a file for random access. The result is unlinked, so it disappears however the process
// exits.
func decompressToTemp(ctx context.Context, packed *os.File, scratch string) (_ *os.File, err error) {
	info, err := packed.Stat()
	if err != nil {
		return nil, err
	}
	scratch = cmp.Or(scratch, TempDir())
	if err := os.MkdirAll(scratch, 0o700); err != nil {
		return nil, err
	}
	plain, err := Decompress(contextReader{ctx, packed})
	if err != nil {
		return nil, err
	}
	defer plain.Close()
	f, err := os.CreateTemp(scratch, "archive-")
	if err != nil {
		return nil, err
	}
	err = os.Remove(f.Name())
	if err == nil {
		_, err = io.Copy(f, &boundedReader{plain, info.Size()*maxGrowth + tarOverhead})
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// contextReadSeeker lets the tar reader skip content.
type contextReadSeeker struct {
	contextReader
	io.Seeker
}

func (t *tarFiles) open(name string) (io.ReadCloser, int64, error) {
	s, ok := t.spans[path.Clean(name)]
	if !ok {
		return nil, 0, &os.PathError{Op: "open", Path: t.f.Name() + ": " + name, Err: os.ErrNotExist}
	}
	return io.NopCloser(io.NewSectionReader(t.f, s.offset, s.size)), s.size, nil
}

func (t *tarFiles) list(dir string) ([]string, error) {
	names := slices.Sorted(maps.Keys(t.spans))
	return slices.DeleteFunc(names, func(name string) bool { return path.Dir(name) != dir }), nil
}

func (t *tarFiles) close() error { return t.f.Close() }
