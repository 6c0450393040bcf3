package boot

import (
	"fmt"
	"io"
	"path"
)

// cpioWriter writes the newc format that the kernel requires
// (Documentation/driver-api/early-userspace/buffer-format.rst), which the standard library lacks. All entries are owned
// by root and have mtime 0.
type cpioWriter struct {
	w      io.Writer
	err    error
	inode  int
	offset int
}

const (
	cpioDir    = 0o040000
	cpioFile   = 0o100000
	cpioDevice = 0o020000
)

func (c *cpioWriter) dir(name string) { c.entry(name, cpioDir|0o755, nil, 0, 0) }

// parents adds the directories that lead to name. The kernel does not create them, and accepts them repeatedly.
func (c *cpioWriter) parents(name string) {
	if dir := path.Dir(name); dir != "." {
		c.parents(dir)
		c.dir(dir)
	}
}

func (c *cpioWriter) file(name string, mode int, data []byte) {
	c.entry(name, cpioFile|mode, data, 0, 0)
}

func (c *cpioWriter) device(name string, mode, major, minor int) {
	c.entry(name, cpioDevice|mode, nil, major, minor)
}

// finish writes the trailer and must be called last. The first write error is in c.err.
func (c *cpioWriter) finish() {
	c.inode = -1
	c.entry("TRAILER!!!", 0, nil, 0, 0)
}

func (c *cpioWriter) entry(name string, mode int, data []byte, major, minor int) {
	c.inode++
	c.write(fmt.Appendf(nil, "070701%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%s\x00",
		c.inode, mode, 0, 0, 1, 0, len(data), 0, 0, major, minor, len(name)+1, 0, name))
	c.pad()
	c.write(data)
	c.pad()
}

func (c *cpioWriter) pad() { c.write(make([]byte, -c.offset&3)) }

func (c *cpioWriter) write(data []byte) {
	if c.err != nil {
		return
	}
	_, c.err = c.w.Write(data)
	c.offset += len(data)
}
