package image

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path"
	"runtime"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/rootfs"
)

// Tree is a root tree on this machine, and the file in it that lists its files as sha256sum(1) does.
type Tree struct{ Dir, Sums string }

// location is where on this machine some bytes lie: in a file of a tree.
type location struct {
	dir, name string
	chunk     bool  // else all of the file
	from      int64 // of a chunk
}

// localIndex finds what an image needs in trees of this machine.
type localIndex struct {
	files  map[string]location   // by digest, as the trees list them
	names  map[string][]location // of all files
	chunks map[string]location   // by digest
}

// newLocalIndex reads what trees say that they hold. A tree that says nothing is of no use, and no error.
func newLocalIndex(trees []Tree) *localIndex {
	idx := &localIndex{files: map[string]location{}, names: map[string][]location{}, chunks: map[string]location{}}
	seen := map[string]bool{}
	for _, t := range trees {
		root, err := os.OpenRoot(t.Dir)
		if err != nil {
			continue
		}
		if sums, err := root.Open(t.Sums); err == nil {
			for lines := bufio.NewScanner(sums); lines.Scan(); {
				sum, name, ok := strings.Cut(lines.Text(), "  /")
				if ok && isHex(sum) { // a name with a newline is marked and escaped, and not worth the trouble
					at := location{dir: t.Dir, name: name}
					if !seen[lines.Text()] { // to cut a large file takes a while, and most trees have the same ones
						idx.names[name] = append(idx.names[name], at)
					}
					idx.files["sha256:"+sum], seen[lines.Text()] = at, true
				}
			}
			_ = sums.Close() // only read
		}
		_ = root.Close() // only read
	}
	return idx
}

// rootCache opens the files of trees, and each tree only once: the way to a slot leads through /proc, and takes as long as
// the way from there to a file. An open tree keeps its slot mounted, so roots last for one pass over a layer.
type rootCache struct {
	mu    sync.Mutex
	byDir map[string]*rootfs.Dir
}

func newRootCache() *rootCache { return &rootCache{byDir: map[string]*rootfs.Dir{}} }

func (r *rootCache) open(p location) (f *os.File, err error) {
	r.mu.Lock()
	root := r.byDir[p.dir]
	if root == nil {
		if root, err = rootfs.Open(p.dir); err == nil { // a link in the tree must not lead out of it
			r.byDir[p.dir] = root
		}
	}
	r.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return root.Open(p.name)
}

func (r *rootCache) close() {
	for _, root := range r.byDir {
		root.Close()
	}
}

// findFiles returns where each of the files lies that a tree has whole, by digest. It reads them only if it has to be sure.
func (idx *localIndex) findFiles(ctx context.Context, files []tocFile, verify bool) (map[string]location, error) {
	found, trees := make([]bool, len(files)), newRootCache()
	defer trees.close()
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	for i, f := range files {
		at, listed := idx.files[f.digest]
		if !listed {
			continue
		}
		group.Go(func() error {
			found[i] = trees.matches(at, f.size, f.digest, verify)
			return ctx.Err()
		})
	}
	err := group.Wait()
	all := map[string]location{}
	for i, f := range files {
		if found[i] {
			all[f.digest] = idx.files[f.digest]
		}
	}
	return all, err
}

// matches says whether a file is what its tree says. A disk may have forgotten, or the tree may be mounted over.
func (r *rootCache) matches(p location, size int64, digest string, verify bool) bool {
	f, err := r.open(p)
	if err != nil {
		return false
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() || info.Size() != size {
		return false
	}
	if !verify {
		return true
	}
	sum := sha256.New()
	return CopyDirect(sum, f, size) == nil && formatDigest(sum.Sum(nil)) == digest
}

// indexChunks cuts the files that had a name, so that their chunks can be found.
func (idx *localIndex) indexChunks(ctx context.Context, name string) error {
	name = path.Clean("/" + name)[1:]
	trees := newRootCache()
	defer trees.close()
	for _, at := range idx.names[name] {
		f, err := trees.open(at)
		if err != nil {
			continue
		}
		sum, chunks := sha256.New(), newChunker(contextReader{ctx, f})
		for at.chunk = true; ; {
			size, _, err := chunks.next(sum)
			if err != nil { // the end of the file, or of what can be read of it
				break
			}
			idx.chunks[formatDigest(sum.Sum(nil))] = at
			at.from += size
			sum.Reset()
		}
		_ = f.Close() // only read
	}
	delete(idx.names, name)
	return context.Cause(ctx)
}

// copyTo writes so many bytes of a place. What cannot be read is ErrDigest and nothing else: the file is not what its tree
// lists, and the image can be had without it.
func (r *rootCache) copyTo(w io.Writer, p location, size int64) error {
	f, err := r.open(p)
	if err != nil {
		return fmt.Errorf("%w: %s", ErrDigest, err.Error())
	}
	defer f.Close() // only read
	if p.chunk {
		err = copyChunk(w, f, p.from, size)
	} else {
		err = CopyDirect(w, f, size)
	}
	if err != nil {
		return fmt.Errorf("%w: %s", ErrDigest, err.Error())
	}
	return nil
}

// copyChunk reads from the page cache, where indexChunks has just brought the file.
func copyChunk(w io.Writer, f *os.File, from, size int64) error {
	n, err := copyAll(w, io.NewSectionReader(f, from, size))
	// Nobody reads these bytes again, so their pages need not push out those of the pods. It is only advice.
	_ = unix.Fadvise(int(f.Fd()), from, size, unix.FADV_DONTNEED)
	if err == nil && n < size {
		return io.ErrUnexpectedEOF
	}
	return err
}
