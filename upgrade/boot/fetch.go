package boot

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/textproto"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	// stallTimeout is how long a server may be silent. It is shorter than the watchdog's time.
	stallTimeout = 20 * time.Second
	// fetchRetryInterval is how long a server that did not answer is left alone.
	fetchRetryInterval = time.Second
	// fetchLogInterval is how often the console hears the same again.
	fetchLogInterval = 10 * time.Second
	// systemMemory in bytes is what a system needs beside the slot file that it runs from.
	systemMemory = 256 << 20
	// fetchTimeout is how long a server may be away while somebody may wait for another system of the machine.
	fetchTimeout = 5 * time.Minute
	// fetchChunkSize in bytes is written at once, or left out where it is empty.
	fetchChunkSize = 64 << 10
)

// errNoMemory says that a slot file does not fit into memory.
var errNoMemory = errors.New("too little memory")

// errImageGone says that the server has another image by now: a restart asks for that one.
var errImageGone = errors.New("the server has this image no more")

// errServerUnreachable says that the server is gone, and that the machine may have another system.
var errServerUnreachable = errors.New("the server is away, and this machine has a disk with data: " +
	"a restart starts what is there, unless the network offers something else")

// download is a slot file on its way into memory. It speaks HTTP/1.0 by itself: net/http would make muster-init more
// than twice as large, and every boot of every machine reads it.
type download struct {
	*console
	watchdog       *watchdog
	url            string
	nic            NIC
	retryInterval  time.Duration
	timeout        time.Duration
	freeMemory     func() (free int64, err error)
	hasLocalSystem func() bool // whether the machine may have another system

	file         *os.File
	size         int64     // 0 until the server has said it
	received     int64     // bytes, from the beginning
	version      string    // of the file that they are of, as the server calls it; empty when it does not
	lastReceived time.Time // when something came
	lastLogged   time.Time
	lastError    string // that was said last
}

// fetch brings a slot file into memory. A server that is away comes back, and nobody may be there to start the machine
// again: it ends without the file only where that does not fit, the server has another image by now, or somebody may wait
// for another system.
func (m *machine) fetch(url, target string, nic NIC) error {
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	file, err := os.Create(target)
	if err != nil {
		return err
	}
	d := download{
		console: m.console, watchdog: m.watchdog, url: url, nic: nic, retryInterval: fetchRetryInterval, timeout: fetchTimeout,
		freeMemory: freeMemory, hasLocalSystem: m.devices.hasPartitions, file: file,
	}
	err = errors.Join(d.run(), file.Close())
	if left := nic.down(); left != nil {
		m.addProblem("leave the network card to the system: %v", left)
	}
	return err
}

func (d *download) run() error {
	for d.lastReceived = time.Now(); ; {
		err := d.nic.up() // again each time: a card on USB may have been pulled out
		if err == nil {
			err = d.resume()
		}
		if err == nil || errors.Is(err, errNoMemory) || errors.Is(err, errImageGone) {
			return err
		}
		if time.Since(d.lastReceived) >= d.timeout && d.hasLocalSystem() {
			return fmt.Errorf("%w (%w)", errServerUnreachable, err)
		}
		if err.Error() != d.lastError || time.Since(d.lastLogged) > fetchLogInterval {
			d.lastLogged, d.lastError = time.Now(), err.Error()
			d.logf("fetch %s: %v; it is tried again until it works, %d of %d MiB are here",
				d.url, err, d.received>>20, d.size>>20)
		}
		d.watchdog.ping()
		<-time.After(d.retryInterval)
	}
}

// resume asks for what is missing, and takes what comes.
func (d *download) resume() error {
	server, path, err := splitURL(d.url)
	if err != nil {
		return err
	}
	d.watchdog.ping()
	conn, err := net.DialTimeout("tcp", server.String(), stallTimeout)
	if err != nil {
		return err
	}
	defer conn.Close() // only read
	d.watchdog.ping()
	if err := conn.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	request := fmt.Sprintf("GET %s HTTP/1.0\r\nHost: %s\r\n", path, server)
	if d.received > 0 && d.version != "" {
		request += fmt.Sprintf("Range: bytes=%d-\r\nIf-Range: %s\r\n", d.received, d.version)
	}
	if _, err := io.WriteString(conn, request+"\r\n"); err != nil {
		return err
	}
	resp := textproto.NewReader(bufio.NewReader(conn))
	if err := d.readHeader(resp); err != nil {
		return err
	}
	return d.readBody(conn, resp.R)
}

// readHeader reads the head of an answer: it goes on with the file that is here, or begins with one.
func (d *download) readHeader(resp *textproto.Reader) error {
	line, err := resp.ReadLine()
	if err != nil {
		return fmt.Errorf("read the answer: %w", err)
	}
	header, err := resp.ReadMIMEHeader()
	if err != nil {
		return fmt.Errorf("read the answer: %w", err)
	}
	status := append(strings.Fields(line), "", "")[1]
	length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	switch {
	case status == "410":
		return errImageGone
	case status != "200" && status != "206":
		return fmt.Errorf("the server says %q", line)
	case err != nil || length <= 0:
		return errors.New("the server does not say how large the file is")
	case status == "206" && d.received+length == d.size:
		return nil
	case status == "206":
		d.version = "" // asks for the whole file next time
		return fmt.Errorf("the server has %d bytes more, and not %d", length, d.size-d.received)
	}
	// Empty, and then as large as it will be: what is empty in the file is not written.
	d.received = 0
	if err := d.file.Truncate(0); err != nil {
		return err
	}
	if err := d.checkMemory(length); err != nil {
		return err
	}
	d.size, d.version = length, cmp.Or(header.Get("ETag"), header.Get("Last-Modified"))
	return d.file.Truncate(length)
}

func (d *download) checkMemory(size int64) error {
	free, err := d.freeMemory()
	if err != nil {
		return err
	}
	if free < size+systemMemory {
		return fmt.Errorf("%w: %d MiB are free, and %d are needed: %d for the image and %d to run it. "+
			"Use a medium (muster deploy iso), which needs only the latter", errNoMemory,
			free>>20, (size+systemMemory)>>20, size>>20, systemMemory>>20)
	}
	return nil
}

func (d *download) readBody(conn net.Conn, body io.Reader) error {
	d.watchdog.ping()
	chunk, empty := make([]byte, fetchChunkSize), make([]byte, fetchChunkSize)
	for d.received < d.size {
		if err := conn.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
			return err
		}
		n, err := io.ReadFull(body, chunk[:min(fetchChunkSize, d.size-d.received)])
		if !bytes.Equal(chunk[:n], empty[:n]) {
			if _, err := d.file.WriteAt(chunk[:n], d.received); err != nil {
				return fmt.Errorf("keep what came: %w", err)
			}
		}
		if d.received += int64(n); n > 0 {
			d.lastReceived = time.Now()
		}
		if err != nil {
			return fmt.Errorf("cut off: %w", err)
		}
		d.watchdog.ping()
		if time.Since(d.lastLogged) > fetchLogInterval {
			d.lastLogged = time.Now()
			d.logf("fetch %s: %d of %d MiB", d.url, d.received>>20, d.size>>20)
		}
	}
	return nil
}

// splitURL returns who has the file, and under which name.
func splitURL(url string) (server netip.AddrPort, path string, err error) {
	host, path, _ := strings.Cut(strings.TrimPrefix(url, "http://"), "/")
	if server, err = netip.ParseAddrPort(host); err != nil {
		var address netip.Addr
		address, err = netip.ParseAddr(strings.Trim(host, "[]"))
		server = netip.AddrPortFrom(address, 80)
	}
	if err != nil || path == "" || strings.ContainsFunc(path, func(c rune) bool { return c <= ' ' || c > '~' }) {
		return netip.AddrPort{}, "", fmt.Errorf("%s is not http://ADDRESS:PORT/FILE; nobody knows names yet", url)
	}
	return server, "/" + path, nil
}

// freeMemory is what programs can have, in bytes.
func freeMemory() (int64, error) {
	data, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(data), "MemAvailable:")
	kib, err := strconv.ParseInt(append(strings.Fields(rest), "")[0], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("read how much memory is free: %w", err)
	}
	return kib << 10, nil
}
