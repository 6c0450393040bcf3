// Package unlock keeps the key of a machine's disk, so that the disk opens with the machine's own TPM and one neighbour on
// the same link, and with nothing else. No server and no person is asked, and no address is needed. A site that is
// switched on at once opens itself.
//
// # What opens the disk
//
// The disk key never changes. It lies in a file in the clear part of the disk, encrypted with two secrets:
//
//   - the chip's: the TPM keeps it, and gives it to every program on this machine;
//   - the share: it is drawn at random, and lies in the same file once for each neighbour, sealed so that this neighbour
//     alone can read it.
//
// A machine without neighbours has no share: its TPM alone opens the disk. That protects a disk that is pulled out or sent
// back, and not a box that is carried away. A machine without a TPM has the first secret in the file: whoever copies its
// disk needs only a neighbour.
//
// # How a locked machine asks
//
//	locked machine                                     each neighbour
//	hello  (to everybody on the link)  ------------->
//	                                   <-------------  number
//	ask    (number, share, signature)  ------------->
//	                                   <-------------  share
//
// The number is new every half minute, and the signature comes from a key that was made in the TPM and cannot leave it. So
// the box must be there when its share is given out: a copy of everything that was ever on the disk is not enough. The
// share comes back sealed to a key that the machine made for this one start. Recording any of this is worth nothing.
//
// All packets are IPv6 with addresses of the link, which no router passes on. Every packet has a tag that only the two
// machines can make. So strangers on the link get no reply and cause no work.
//
// # Who learns what
//
//   - Everybody on the link: the ID of a machine that is locked, and how many neighbours it asks.
//   - The neighbour that helps: the other machine's share. It is of no use without the other one's TPM.
//   - Who copies the disk: public keys of the site's machines. Who has the box, too: the chip's secret, but no share.
//   - Who has two boxes of one link, or the box and a way into the site's link: everything. There a machine has to be
//     revoked: the others drop it from those that they answer (Lock.SetClients), and it opens nowhere any more. A
//     machine that was off meanwhile hears of that from the others on its link, before it gives a share away.
//
// # How it is used
//
// Create makes the lock of a new disk, Open reads it at each start, and Key returns the disk's key. Serve answers the
// others from the first moment on, also while this machine's own disk is still locked. Later the agent says whom to answer
// (SetClients), sees who is on the same link (Reachable), and has the disk need one of them (SetPeers).
//
// Two machines have one neighbour each, and with that one alone neither could start without the other. A Helper is another
// neighbour, which has no disk.
//
// No change locks the owner out. New neighbours count only after one of them has given its share back. The file is replaced
// whole, so a power cut leaves the old lock or the new one, and both open the same disk. Then the old one is
// overwritten. But a machine that was off while all its neighbours were replaced stays locked, and so does one whose
// TPM was cleared: they need the recovery key, which is not kept here.
package unlock
