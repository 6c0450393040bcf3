package image

import (
	"cmp"
	"io"
	"sync"
)

// pipeBuffers is how many buffers the writer of a [stream] may fill before they are read: 1 MiB.
const pipeBuffers = 4

// bufferedPipe is the reading end of a [stream].
type bufferedPipe struct {
	full    chan []byte // closed when the writer returns
	err     error       // of the writer, or io.EOF; set before full is closed
	stop    func()
	reading []byte
	at      int // in reading
}

// stream runs write in a goroutine and returns a reader of its output. Unlike io.Pipe it is buffered, so the disk reads
// a layer's next files while the CPU hashes and writes the previous ones. The reader gets the writer's error after all
// the data.
func stream(write func(io.Writer) error) *bufferedPipe {
	stopped := make(chan struct{})
	r := &bufferedPipe{full: make(chan []byte, pipeBuffers), stop: sync.OnceFunc(func() { close(stopped) })}
	go func() {
		defer close(r.full)
		w := &pipeWriter{full: r.full, stopped: stopped}
		r.err = cmp.Or(write(w), w.send(), io.EOF)
	}()
	return r
}

func (r *bufferedPipe) Read(p []byte) (int, error) {
	if r.at == len(r.reading) {
		if r.reading != nil {
			buffers.Put((*[bufferSize]byte)(r.reading[:bufferSize]))
		}
		if r.reading, r.at = <-r.full, 0; r.reading == nil {
			return 0, r.err
		}
	}
	n := copy(p, r.reading[r.at:])
	r.at += n
	return n, nil
}

// Close makes the writer fail with io.ErrClosedPipe at its next full buffer, and waits for it.
func (r *bufferedPipe) Close() error {
	r.stop()
	for range r.full { // unblock the writer
	}
	return nil
}

// pipeWriter is the writing end of a bufferedPipe.
type pipeWriter struct {
	full    chan<- []byte
	stopped <-chan struct{}
	filling []byte
}

func (w *pipeWriter) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		if w.filling == nil {
			w.filling = buffers.Get().(*[bufferSize]byte)[:0]
		}
		more := min(len(p)-n, bufferSize-len(w.filling))
		w.filling, n = append(w.filling, p[n:n+more]...), n+more
		if len(w.filling) == bufferSize {
			err = w.send()
		}
	}
	return n, err
}

func (w *pipeWriter) send() error {
	buffer := w.filling
	w.filling = nil
	select {
	case <-w.stopped:
		return io.ErrClosedPipe
	default:
	}
	if buffer != nil {
		w.full <- buffer
	}
	return nil
}
