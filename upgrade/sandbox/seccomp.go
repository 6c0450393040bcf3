package sandbox

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// blockedSyscalls reach state that no namespace isolates (keyrings), bypass the filter (io_uring creates sockets), or
// are common routes into the kernel. No program needs them to start. They fail as on a kernel that lacks them.
var blockedSyscalls = []uint32{
	unix.SYS_KEYCTL, unix.SYS_ADD_KEY, unix.SYS_REQUEST_KEY,
	unix.SYS_IO_URING_SETUP, unix.SYS_IO_URING_ENTER, unix.SYS_IO_URING_REGISTER,
	unix.SYS_BPF, unix.SYS_PERF_EVENT_OPEN, unix.SYS_USERFAULTFD, unix.SYS_SYSLOG,
}

// allowedFamilies are the socket families that the network namespace confines. AF_VSOCK, for one, reaches the
// hypervisor from any namespace.
var allowedFamilies = []uint32{unix.AF_UNIX, unix.AF_INET, unix.AF_INET6, unix.AF_NETLINK}

// auditArch identifies the native system call ABI, by GOARCH.
var auditArch = map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}

const (
	// Offsets in struct seccomp_data (seccomp(2)). The last is the low half of args[0] on a little-endian machine.
	offsetNumber, offsetArch, offsetFirstArgument = 0, 4, 16
	// firstX32Syscall is where amd64's x32 ABI begins, which shares its AUDIT_ARCH.
	firstX32Syscall = 0x40000000
)

// filterSyscalls installs the seccomp filter on the calling thread, whose children inherit it. It requires
// PR_SET_NO_NEW_PRIVS.
func filterSyscalls() error {
	arch, known := auditArch[runtime.GOARCH]
	if !known {
		return fmt.Errorf("no seccomp filter for %s", runtime.GOARCH)
	}
	filter := syscallFilter(arch)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER,
		uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install the seccomp filter: %w", errno)
	}
	return nil
}

// syscallFilter returns the BPF program. A call through a 32-bit ABI, whose numbers differ, kills the process.
func syscallFilter(arch uint32) []unix.SockFilter {
	var filter []unix.SockFilter
	load := func(offset uint32) {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset})
	}
	ret := func(action uint32) {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: action})
	}
	retIf := func(comparison uint16, value, action uint32) {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | comparison | unix.BPF_K, K: value, Jf: 1})
		ret(action)
	}
	retUnless := func(value, action uint32) {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jt: 1})
		ret(action)
	}

	load(offsetArch)
	retUnless(arch, unix.SECCOMP_RET_KILL_PROCESS)
	load(offsetNumber)
	retIf(unix.BPF_JGE, firstX32Syscall, unix.SECCOMP_RET_ERRNO|uint32(unix.ENOSYS))
	for _, number := range blockedSyscalls {
		retIf(unix.BPF_JEQ, number, unix.SECCOMP_RET_ERRNO|uint32(unix.ENOSYS))
	}
	retUnless(unix.SYS_SOCKET, unix.SECCOMP_RET_ALLOW)
	load(offsetFirstArgument)
	for _, family := range allowedFamilies {
		retIf(unix.BPF_JEQ, family, unix.SECCOMP_RET_ALLOW)
	}
	ret(unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT))
	return filter
}
