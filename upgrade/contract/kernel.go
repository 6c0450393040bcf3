package contract

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"regexp"
	"strings"

	"github.com/pierrec/lz4/v4"

	"github.com/muster-edge/muster/upgrade/image"
)

// setupHeader returns the header of an x86 kernel (Linux, Documentation/arch/x86/boot.rst), or nil for any other file.
func setupHeader(kernel io.ReaderAt) []byte {
	header := make([]byte, 0x250)
	if _, err := kernel.ReadAt(header, 0); err != nil || !bytes.Equal(header[0x202:0x206], []byte("HdrS")) {
		return nil
	}
	return header
}

// decompressKernel returns the kernel as the boot loader runs it. arm64 kernels cannot decompress themselves, so GRUB
// gunzips them.
func decompressKernel(kernel io.ReaderAt) (io.ReadCloser, error) {
	plain, err := image.Decompress(io.NewSectionReader(kernel, 0, math.MaxInt64))
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.LimitReader(plain, maxKernelSize), plain}, nil
}

// maxKernelSize limits the decompressed bytes, to guard against decompression bombs.
const maxKernelSize = 1 << 30

// kernelPlatform returns the kernel's platform, or "" if it is unknown.
func kernelPlatform(kernel io.ReaderAt) string {
	plain, err := decompressKernel(kernel)
	if err != nil {
		return "" // checkKernelPayload reports the error
	}
	defer plain.Close()
	start := make([]byte, 4096)
	n, _ := io.ReadFull(plain, start) // it may be shorter
	return efiPlatform(bytes.NewReader(start[:n]))
}

// bannerPattern matches the boot banner, the only place where an arm64 kernel has its version.
var bannerPattern = regexp.MustCompile(`Linux version (\d[^ /]*) \(`)

func bannerVersion(kernel io.ReaderAt) string {
	plain, err := decompressKernel(kernel)
	if err != nil {
		return ""
	}
	defer plain.Close()
	const window, longest = 1 << 20, 256
	for r := bufio.NewReaderSize(plain, window); ; {
		text, err := r.Peek(window)
		if found := bannerPattern.FindSubmatch(text); found != nil {
			return string(found[1])
		}
		if err != nil { // EOF
			return ""
		}
		_, _ = r.Discard(window - longest) // cannot fail after Peek
	}
}

// kernelVersion returns the kernel's version, or "" if it cannot be found.
func kernelVersion(kernel io.ReaderAt) string {
	header := setupHeader(kernel)
	if header == nil {
		return bannerVersion(kernel)
	}
	text := make([]byte, 128)
	// A short read only truncates the version.
	n, _ := kernel.ReadAt(text, int64(binary.LittleEndian.Uint16(header[0x20e:]))+0x200)
	version, _, _ := strings.Cut(string(text[:n]), "\x00")
	version, _, _ = strings.Cut(version, " ")
	if strings.ContainsRune(version, '/') {
		return ""
	}
	return version
}

// checkKernelPayload checks that an x86 kernel can decompress itself. Otherwise the machine would hang until it is
// power-cycled, without a panic and before any watchdog is armed. Kernels for other architectures pass if they can be
// decompressed here. Formats that only Linux can read (lzma, lzo) always pass.
func checkKernelPayload(kernel io.ReaderAt) error {
	header := setupHeader(kernel)
	if header == nil {
		plain, err := decompressKernel(kernel)
		if err == nil {
			defer plain.Close()
			_, err = io.Copy(io.Discard, plain)
		}
		if err != nil {
			return errors.New("is damaged: it cannot be decompressed; reinstall the kernel package")
		}
		return nil
	}
	// setup_sects, payload_offset and payload_length. The last 4 bytes are the uncompressed size, which for gzip is
	// part of the stream.
	sectors := int64(cmp.Or(header[0x1f1], 4)) + 1
	offset, length := binary.LittleEndian.Uint32(header[0x248:]), binary.LittleEndian.Uint32(header[0x24c:])
	if length <= 4 {
		return nil
	}
	payload := io.NewSectionReader(kernel, 512*sectors+int64(offset), int64(length))
	start := make([]byte, len(xzMagic))
	_, _ = payload.ReadAt(start, 0) // a short read matches no format
	if !bytes.HasPrefix(start, gzipMagic) {
		payload = io.NewSectionReader(payload, 0, int64(length)-4)
	}
	var packed io.Reader
	switch {
	case bytes.HasPrefix(start, lz4Legacy):
		packed = struct{ io.Reader }{lz4.NewReader(payload)} // its WriteTo cannot follow a Read
	case image.IsCompressed(start):
		plain, err := image.Decompress(payload)
		if err != nil {
			return errors.New("is damaged: its payload cannot be decompressed; reinstall the kernel package")
		}
		defer plain.Close()
		packed = plain
	default:
		return nil
	}
	exe := make([]byte, 4)
	if _, err := io.ReadFull(packed, exe); err == nil && string(exe) == "\x7fELF" {
		if _, err = io.Copy(io.Discard, packed); err == nil {
			return nil
		}
	}
	return errors.New("is damaged: its payload cannot be decompressed; reinstall the kernel package")
}

// Magic numbers of the formats that need special handling in a kernel or an initrd.
var (
	gzipMagic = []byte{0x1f, 0x8b}
	xzMagic   = []byte("\xfd7zXZ\x00")
	lz4Legacy = []byte{0x02, 0x21, 0x4c, 0x18} // the frame format that the kernel's build uses
)
