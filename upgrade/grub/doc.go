// Package grub is the interface between Muster and GRUB: the environment block that both write (Env), the script that
// selects a slot (Config), the same rules in Go (Choose), and the boot sector.
//
// The rules are in docs/reference/os.md. Config and Choose duplicate them on purpose: Config runs on machines, the power failure
// tests use Choose, and a test compares it with the real script in GRUB.
//
// The image build reads two files in this directory:
//   - embedded.cfg is the script inside core.img and BOOTX64.EFI, which finds the file system that holds grub.cfg.
//     It first locks the shell, where GRUB ends if there is none.
//     Installation media have grub.cfg next to the boot loader. A disk has it on COS_STATE, with a fallback on
//     COS_RECOVERY. The script searches for media last, because some firmware does not report its boot device. At this
//     stage GRUB supports neither `if` nor comments.
//   - modules lists the GRUB modules in core.img and BOOTX64.EFI, in addition to biosdisk and efi_gop respectively.
//     Everything that grub.cfg needs is built in: the disk has no module directory.
package grub
