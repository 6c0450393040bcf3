package boot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A live system that starts from memory alone has all of it in a second initramfs: what it gets in /oem and /usr/local, and
// the slot file in pieces. A cpio archive knows no holes, and a slot file that lay there whole would be in memory twice when it is
// moved to where a system runs from.
const (
	liveChunkDir = "/live/slot"
	liveOEMDir   = "/live/oem"
	liveLocalDir = "/live/local"
)

const (
	// liveChunkSize in bytes is how much of the slot file is in memory twice for a moment.
	liveChunkSize = 8 << 20
	// liveBlockSize in bytes is left out where it is empty.
	liveBlockSize = 64 << 10
)

// WriteLive writes the initramfs that a live system needs beside the image's own, to start from [RootInMemory]. It
// returns how many bytes the slot file takes there.
func WriteLive(w io.Writer, slot io.ReaderAt, size int64) (used int64, err error) {
	err = writeArchive(w, false, func(archive *cpioWriter) error {
		archive.dir("live")
		archive.dir(liveChunkDir[1:])
		block, empty, chunk := make([]byte, liveBlockSize), make([]byte, liveBlockSize), make([]byte, 0, liveChunkSize)
		var at int64 // of the piece
		flush := func() {
			if len(chunk) > 0 {
				archive.file(chunkName(at), 0o600, chunk)
				used += int64(len(chunk))
			}
			chunk = chunk[:0]
		}
		for from := int64(0); from < size && archive.err == nil; from += liveBlockSize {
			part := block[:min(liveBlockSize, size-from)]
			if n, err := slot.ReadAt(part, from); n < len(part) {
				return fmt.Errorf("read the slot file: %w", err)
			}
			isEmpty := bytes.Equal(part, empty[:len(part)])
			if isEmpty || len(chunk)+len(part) > liveChunkSize {
				flush()
			}
			if isEmpty {
				continue
			}
			if len(chunk) == 0 {
				at = from
			}
			chunk = append(chunk, part...)
		}
		flush()
		archive.file(chunkName(size), 0o600, nil) // an empty one says where the file ends
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("initrd with the system: %w", err)
	}
	return used, nil
}

// chunkName is by the place in the slot file.
func chunkName(at int64) string { return fmt.Sprintf("%s/%016x", liveChunkDir[1:], at) }

// WriteLiveFiles writes the initramfs with files that a live system gets, by name: oem/FILE is one in /oem, local/FILE one
// in /usr/local. The installed system gets those of /oem, too.
func WriteLiveFiles(w io.Writer, files map[string][]byte) error {
	err := writeArchive(w, false, func(archive *cpioWriter) error {
		made := map[string]bool{}
		for _, name := range slices.Sorted(maps.Keys(files)) {
			name := "live/" + name
			for i, c := range name {
				if dir := name[:i]; c == '/' && !made[dir] {
					archive.dir(dir)
					made[dir] = true
				}
			}
			archive.file(name, 0o600, files[strings.TrimPrefix(name, "live/")])
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("initrd with the configuration: %w", err)
	}
	return nil
}

// joinChunks makes the slot file of its pieces. Each piece goes as soon as it is there.
func joinChunks(chunks, target string) (err error) {
	found, err := os.ReadDir(chunks)
	if err != nil {
		return fmt.Errorf("the system did not come with the initramfs: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	file, err := os.Create(target)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	complete := false
	for _, chunk := range found {
		at, err := strconv.ParseInt(chunk.Name(), 16, 64)
		if err != nil {
			return fmt.Errorf("a piece of the system is called %q", chunk.Name())
		}
		name := filepath.Join(chunks, chunk.Name())
		data, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		if _, err := file.WriteAt(data, at); err != nil {
			return fmt.Errorf("keep a piece of the system: %w", err)
		}
		if complete = len(data) == 0; complete {
			if err := file.Truncate(at); err != nil {
				return err
			}
		}
		if err := os.Remove(name); err != nil {
			return err
		}
	}
	if !complete { // the kernel unpacks what fits, and goes on
		return fmt.Errorf("%w for the system: its end did not come with the initramfs", errNoMemory)
	}
	return nil
}
