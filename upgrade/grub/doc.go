// Package grub is what Muster and GRUB say to each other: the environment block that both write (Env), the script that
// decides which slot is booted (Config), the same rules in Go (Choose), and the boot sector.
//
// The rules are in docs/OS.md. Config and Choose say the same thing twice on purpose: one runs on machines, the other
// is what tests of power cuts ask, and a test runs the real script in GRUB and compares.
//
// The image build reads two files of this directory:
//
//   - embedded.cfg is the script inside core.img and BOOTX64.EFI, which finds the file system that holds grub.cfg. An
//     installation medium has grub.cfg beside the boot loader, and a disk on COS_STATE, with a fallback on
//     COS_RECOVERY. The medium is searched for last, as some firmware does not report what it booted. GRUB runs this
//     script before it knows `if` and comments.
//   - modules lists what core.img and BOOTX64.EFI are made of, besides biosdisk and efi_gop respectively. Everything
//     that grub.cfg needs is in the core: there is no directory of modules on the disk.
package grub
