package diskcrypt

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// benchMiB is the size of each write and read. The disk is in memory, so the benchmark is CPU-bound.
const benchMiB = 100

// BenchmarkDisk measures throughput with and without encryption. For AES instructions it uses the host kernel's
// fscrypt, which has the same cipher as the disk. For CPUs without them it uses Debian's user-mode-linux, whose ciphers
// are plain C.
func BenchmarkDisk(b *testing.B) {
	for _, encrypted := range []bool{false, true} {
		b.Run(fmt.Sprintf("instructions/encrypted=%t", encrypted), func(b *testing.B) { benchmarkHost(b, encrypted) })
	}
	b.Run("C", benchUserMode)
}

func benchmarkHost(b *testing.B, encrypted bool) {
	disk, at := filepath.Join(tempDir(b), "disk"), b.TempDir()
	runCommand(b, "mkfs.ext4", "-q", "-O", "encrypt", "-b", "4096", disk, fmt.Sprint(benchMiB+100, "m"))
	loop := attach(b, disk, 0)
	defer loop.Close()
	key := []byte((rand.Text() + rand.Text() + rand.Text())[:64])
	var took []time.Duration
	for range b.N {
		dirErr := filepath.Join(at, "folder")
		during := func(do func()) time.Duration {
			require.NoError(b, unix.Mount(loop.Name(), at, "ext4", 0, ""))
			name, err := addKey(at, key)
			require.NoError(b, err)
			if os.Mkdir(dirErr, 0o700) == nil && encrypted {
				require.NoError(b, setEncryptionPolicy(dirErr, name))
			}
			begun := time.Now()
			do()
			took := time.Since(begun)
			require.NoError(b, unix.Unmount(at, 0)) // drops the page cache
			return took
		}
		file := dirErr + "/file"
		took = append(took, during(func() {
			runCommand(b, "dd", "if=/dev/zero", "of="+file, "bs=1M", fmt.Sprint("count=", benchMiB), "conv=fsync")
		}), during(func() { runCommand(b, "dd", "if="+file, "of=/dev/null", "bs=1M") }))
		during(func() { require.NoError(b, os.RemoveAll(dirErr)) })
	}
	reportSpeed(b, "", took)
}

// reportSpeed reports the fastest write and read, which are least affected by other load. took alternates writes and
// reads.
func reportSpeed(b *testing.B, of string, took []time.Duration) {
	b.ReportMetric(0, "ns/op") // suppress the default metric
	for i, what := range []string{"written", "read"} {
		fastest := took[i]
		for ; i < len(took); i += 2 {
			fastest = min(fastest, took[i])
		}
		b.ReportMetric(benchMiB*(1<<20)/1e6/fastest.Seconds(), of+"MB/s-"+what)
	}
}

// userModeInit is the init script of user-mode Linux. Its root is the host's, read-only.
const userModeInit = `#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin DM_DISABLE_UDEV=1
mount -t proc proc /proc && mount -t sysfs sys /sys && mount -t tmpfs -o size=90% tmpfs /mnt
mkdir -p /mnt/lib && ln -s /usr/lib/uml/modules /mnt/lib/modules
printf '#!/bin/sh\nexec modprobe -d /mnt "$@"\n' >/mnt/modprobe && chmod +x /mnt/modprobe
echo /mnt/modprobe >/proc/sys/kernel/modprobe
/mnt/modprobe -a loop dm-crypt xts ecb adiantum
head -c 64 /dev/urandom >/mnt/key
truncate -s MIBM /mnt/disk && loop=$(losetup -f --show /mnt/disk)
dd if=/dev/zero of=$loop bs=1M conv=fsync 2>/dev/null # the host gives it the memory
measure() {
	echo "cipher $1"
	dd if=/dev/zero of=$2 bs=1M count=MIB conv=fsync
	echo 3 >/proc/sys/vm/drop_caches
	dd if=$2 of=/dev/null bs=1M count=MIB
}
for i in $(seq TIMES); do
	measure none $loop
	for cipher in 'AES' 'ADIANTUM'; do
		cryptsetup open --type plain --key-file /mnt/key $cipher $loop disk
		measure "$cipher" /dev/mapper/disk
		cryptsetup close disk
	done
done 2>&1
echo o >/proc/sysrq-trigger
sleep 60
`

func benchUserMode(b *testing.B) {
	dir := b.TempDir()
	names := map[string]string{"none": "plain-", strings.Join(aesArgs, " "): "AES-", strings.Join(adiantumArgs, " "): "Adiantum-"}
	script := strings.NewReplacer("MIB", fmt.Sprint(benchMiB), "TIMES", fmt.Sprint(b.N), "AES", strings.Join(aesArgs, " "),
		"ADIANTUM", strings.Join(adiantumArgs, " ")).Replace(userModeInit)
	require.NoError(b, os.WriteFile(dir+"/init", []byte(script), 0o755))
	cmd := exec.Command("linux.uml", "mem=512M", "root=/dev/root", "rootfstype=hostfs", "rootflags=/", "ro", "init="+dir+"/init",
		"con=null", "con0=null,fd:1", "quiet", "uml_dir="+dir)
	cmd.Env = append(os.Environ(), "TMPDIR=/dev/shm")
	output, err := cmd.Output()
	require.NoError(b, err, "apt-get install user-mode-linux: %s", output)
	took, of := map[string][]time.Duration{}, ""
	for _, line := range strings.Split(string(output), "\n") {
		if cipher, begins := strings.CutPrefix(strings.TrimSpace(line), "cipher "); begins {
			of = names[cipher]
		}
		if second := regexp.MustCompile(`copied, ([0-9.]+) s`).FindStringSubmatch(line); second != nil {
			seconds, err := strconv.ParseFloat(second[1], 64)
			require.NoError(b, err)
			took[of] = append(took[of], time.Duration(seconds*float64(time.Second)))
		}
	}
	require.Len(b, took, len(names), "%s", output)
	for of, times := range took {
		reportSpeed(b, of, times)
	}
}
