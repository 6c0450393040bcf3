package boot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/xi2/xz"
)

// DefaultModules are the watchdog, storage, file system and keyboard drivers in the initramfs. Modules that the kernel
// lacks or has built in are skipped. softdog is loaded only if there is no other watchdog.
var DefaultModules = []string{
	// Watchdogs come first, after the two drivers that create the iTCO_wdt device: a synchronous probe waits for all
	// earlier probes.
	"i2c_i801", "lpc_ich", "wdat_wdt", "i6300esb", "iTCO_wdt", "sp5100_tco", "sbsa_gwdt", "bcm2835_wdt",
	"virtio_pci", "virtio_blk", "virtio_scsi", "nvme", "ahci", "ata_piix", "sd_mod",
	"reset_raspberrypi", // xhci_pci waits for it on a Raspberry Pi
	"xhci_pci", "xhci_pci_renesas", "ehci_pci",
	"usb_storage", "uas", "sr_mod", "isofs", "mmc_block", "sdhci_pci", "sdhci_acpi", "sdhci_iproc",
	"mptspi", "mptsas", "sym53c8xx", "megaraid_sas", "ahci_platform", "hisi_sas_v3_hw", "xhci_plat_hcd",
	"mpt3sas", "mpi3mr", "hpsa", "smartpqi", "aacraid", "isci", "vmd", "ufshcd_pci", "rtsx_pci_sdmmc",
	"hv_storvsc", "pci_hyperv", "vmw_pvscsi", "xen_blkfront",
	"loop", "overlay", "squashfs", "ext4", "crc32c_generic", "crc32c_intel",
	// Keyboards, for the recovery key. hid_generic leaves some vendors' devices to their own drivers.
	"uhci_hcd", "ohci_pci", "i8042", "atkbd", "hyperv_keyboard", "usbhid", "hid_generic",
	"hid_apple", "hid_belkin", "hid_cherry", "hid_chicony", "hid_corsair", "hid_ezkey", "hid_holtek_kbd",
	"hid_keytouch", "hid_lenovo", "hid_logitech", "hid_microsoft", "hid_monterey", "hid_ortek", "hid_primax",
	"hid_samsung", "hid_sunplus",
	softdog,
}

// networkModules are the Ethernet drivers for network boot.
var networkModules = []string{
	// PHY drivers come first: the initramfs cannot load one when a NIC asks for it.
	"marvell", "marvell10g", "aquantia", "ax88796b", "microchip", "smsc",
	"virtio_net", "vmxnet3", "hv_netvsc", "mana", "xen_netfront", "ena", "gve",
	"e1000", "e1000e", "igb", "igbvf", "igc", "ixgbe", "ixgbevf", "i40e", "iavf", "ice", "r8169", "tg3", "bnx2x",
	"bnxt_en", "atlantic", "alx", "atl1c", "amd_xgbe", "dwmac_intel", "mlx4_core", "mlx4_en", "mlx5_core",
	"bnx2", "qede", "be2net", "sfc", "sky2",
	"mdio_bcm_unimac", "broadcom", "genet",
	"asix", "ax88179_178a", "aqc111", "r8152", "lan78xx", "smsc95xx", "cdc_ether", "cdc_ncm",
}

// addedModulesFile names the modules that an image wants in its initramfs in addition to [DefaultModules].
const addedModulesFile = "usr/lib/muster/initrd-modules"

// ErrNoKernel is returned for a tree without exactly one kernel's modules.
var ErrNoKernel = errors.New("expected exactly one kernel in /usr/lib/modules")

// InitrdOptions selects the contents of an initramfs.
type InitrdOptions struct {
	Init   string // path of the muster-init binary
	Root   string // the image's tree
	Kernel string // version; empty for the only one in Root
}

// WriteInitrd writes the initramfs for the kernel in a tree. It contains only CPU microcode, muster-init, and the
// modules that it needs with their firmware. The output is reproducible.
func WriteInitrd(w io.Writer, o InitrdOptions) error {
	init, err := os.ReadFile(o.Init)
	if err != nil {
		return fmt.Errorf("initrd: %w", err)
	}
	if !bytes.HasPrefix(init, []byte("\x7fELF")) {
		return fmt.Errorf("initrd: %s is not an ELF binary", o.Init)
	}
	dir, err := modulesDir(o.Root, o.Kernel)
	if err != nil {
		return fmt.Errorf("initrd: %w", err)
	}
	added, err := addedModules(o.Root, dir)
	if err != nil {
		return fmt.Errorf("initrd: %w", err)
	}
	if err := writeMicrocode(w, o.Root); err != nil {
		return fmt.Errorf("initrd: microcode: %w", err)
	}
	err = writeArchive(w, func(archive *cpioWriter) error {
		for _, d := range []string{"dev", "proc", "run", "sys", "sysroot"} {
			archive.dir(d)
		}
		archive.device("dev/console", 0o600, 5, 1)
		archive.device("dev/null", 0o666, 1, 3)
		archive.file("init", 0o755, init)
		return addModules(archive, modulesList, o.Root, dir, slices.Concat(DefaultModules, added))
	})
	if err != nil {
		return fmt.Errorf("initrd: %w", err)
	}
	return nil
}

// WriteNetworkInitrd writes an additional initrd for network boot, with the NIC drivers from the image's tree. The boot
// loader appends it to the image's own initrd.
func WriteNetworkInitrd(w io.Writer, root string) error {
	dir, err := modulesDir(root, "")
	if err == nil {
		err = writeArchive(w, func(archive *cpioWriter) error {
			return addModules(archive, networkList, root, dir, networkModules)
		})
	}
	if err != nil {
		return fmt.Errorf("write the network boot initrd: %w", err)
	}
	return nil
}

// writeArchive writes a cpio archive with zstd's best compression, because it is built once and read on every boot.
func writeArchive(w io.Writer, fill func(*cpioWriter) error) error {
	out, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedBestCompression), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	archive := &cpioWriter{w: out}
	if err := fill(archive); err != nil {
		return err
	}
	archive.finish()
	return errors.Join(archive.err, out.Close())
}

// addedModules returns the names in the tree's addedModulesFile. The kernel whose modules are in dir must have them
// all: a misspelt disk driver would otherwise show only on a machine that fails to boot.
func addedModules(root, dir string) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(root, addedModulesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	builtIn, _ := os.ReadFile(filepath.Join(dir, "modules.builtin")) // a kernel may have none
	var names []string
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		names = append(names, strings.Fields(line)...)
	}
	for _, name := range names {
		files, err := resolveModules(dir, []string{name})
		if err != nil {
			return nil, err
		}
		isNamed := func(file string) bool { return ModuleName(file) == ModuleName(name) }
		if !slices.ContainsFunc(append(files, strings.Fields(string(builtIn))...), isNamed) {
			return nil, fmt.Errorf("/%s names the module %s, which kernel %s does not have", addedModulesFile, name,
				filepath.Base(dir))
		}
	}
	return names, nil
}

// addModules adds the named modules, their dependencies and firmware, and the list from which muster-init loads them.
func addModules(archive *cpioWriter, listFile, root, dir string, names []string) error {
	modules, err := resolveModules(dir, names)
	if err != nil {
		return err
	}
	archive.dir("modules")
	var list strings.Builder
	var firmware []string
	for _, m := range modules {
		data, err := readModule(filepath.Join(dir, m))
		if err != nil {
			return err
		}
		base, _, _ := strings.Cut(path.Base(m), ".ko")
		name := "modules/" + base + ".ko"
		archive.file(name, 0o644, data)
		list.WriteString(strings.Join(append([]string{"/" + name}, neededModules(data)...), " ") + "\n")
		firmware = append(firmware, firmwareNames(data)...)
	}
	archive.file(strings.TrimPrefix(listFile, "/"), 0o644, []byte(list.String()))
	return addFirmware(archive, root, firmware)
}

// neededModules returns the names of a module's direct dependencies, as `modinfo -F depends` does.
func neededModules(module []byte) []string {
	_, rest, _ := bytes.Cut(module, []byte("\x00depends="))
	names, _, _ := bytes.Cut(rest, []byte{0})
	return strings.FieldsFunc(string(names), func(r rune) bool { return r == ',' })
}

func modulesDir(root, version string) (string, error) {
	all := filepath.Join(root, "usr/lib/modules")
	if version != "" {
		return filepath.Join(all, version), nil
	}
	entries, err := os.ReadDir(all)
	if err != nil {
		return "", err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !e.IsDir() })
	if len(entries) != 1 {
		return "", fmt.Errorf("%w: found %d in %s", ErrNoKernel, len(entries), all)
	}
	return filepath.Join(all, entries[0].Name()), nil
}

// resolveModules returns the files of the named modules and their dependencies, in load order. The paths are relative
// to dir, as in modules.dep(5).
func resolveModules(dir string, names []string) ([]string, error) {
	data, err := os.ReadFile(filepath.Join(dir, "modules.dep"))
	if errors.Is(err, fs.ErrNotExist) { // a kernel that was installed without the package's scripts
		return nil, fmt.Errorf("%w; generate it with `depmod -b ROOTFS %s`", err, filepath.Base(dir))
	}
	if err != nil {
		return nil, err
	}
	files, needs := map[string]string{}, map[string][]string{}
	for file, needed := range Dependencies(data) {
		files[ModuleName(file)], needs[file] = file, needed
	}
	soft, err := softDependencies(dir)
	if err != nil {
		return nil, err
	}
	var ordered []string
	seen := map[string]bool{}
	var add func(file string)
	add = func(file string) {
		if seen[file] {
			return
		}
		seen[file] = true
		for _, s := range soft[ModuleName(file)] {
			if f, ok := files[s]; ok {
				add(f)
			}
		}
		for _, need := range slices.Backward(needs[file]) {
			add(need)
		}
		ordered = append(ordered, file)
	}
	for _, name := range names {
		if file, ok := files[strings.ReplaceAll(name, "-", "_")]; ok {
			add(file)
		}
	}
	return ordered, nil
}

// maxModuleSize limits the decompressed size of a module. The largest in-tree modules are 20 MB.
const maxModuleSize = 256 << 20

// readModule returns a decompressed module. Most distributions compress modules, but the kernel may be unable to
// decompress them, and the initramfs is compressed anyway.
func readModule(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var plain io.Reader = f
	switch path.Ext(file) {
	case ".ko":
	case ".xz":
		plain, err = xz.NewReader(f, 0)
	case ".gz":
		plain, err = gzip.NewReader(f)
	case ".zst":
		var d *zstd.Decoder
		if d, err = zstd.NewReader(f, zstd.WithDecoderConcurrency(1)); err == nil {
			defer d.Close()
			plain = d
		}
	default:
		err = errors.New("unsupported compression; use .xz, .zst or .gz")
	}
	var data []byte
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(plain, maxModuleSize+1))
	}
	if err == nil && len(data) > maxModuleSize {
		err = fmt.Errorf("larger than %d bytes", maxModuleSize)
	}
	if err != nil {
		return nil, fmt.Errorf("module %s: %w", file, err)
	}
	return data, nil
}

// softDependencies returns the modules that modprobe would load before each module (`softdep NAME pre: …`), such as the
// checksum driver for ext4.
func softDependencies(dir string) (map[string][]string, error) {
	data, err := os.ReadFile(filepath.Join(dir, "modules.softdep"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	soft := map[string][]string{}
	for _, line := range strings.Split(string(data), "\n") {
		words := strings.Fields(line)
		if len(words) < 3 || words[0] != "softdep" {
			continue
		}
		pre := false
		for _, w := range words[2:] {
			switch {
			case strings.HasSuffix(w, ":"):
				pre = w == "pre:"
			case pre:
				name := strings.ReplaceAll(words[1], "-", "_")
				soft[name] = append(soft[name], strings.ReplaceAll(w, "-", "_"))
			}
		}
	}
	return soft, nil
}
