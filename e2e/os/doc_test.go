// Package os_test tests the guarantees of Muster's OS (docs/reference/os.md) on QEMU machines. The image is the test variant of
// deploy/os, which only adds a unit that runs a script passed by QEMU. K3s is K3S_BIN if set, otherwise the fake K3s.
//
// The tests require root and the Debian packages that e2e/os/prepare installs. MUSTER_VM_LOGS=DIR keeps all console
// logs and screenshots, and the journals of failed tests.
package os_test
