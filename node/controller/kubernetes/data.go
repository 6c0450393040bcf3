package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

// Data is what this disk holds of Kubernetes. It carries out what becomes of that (see fateOf), and keeps the note which
// says what the data is of.
type Data struct {
	StateDir string
	Distro   k3s.Distro
	Ledger   DataLedger
	// Etcd is what this node's etcd last said of its members.
	Etcd  func() []site.EtcdFacts
	Event func(kind, what, reason string)
	Log   *slog.Logger

	alone       string // the etcd member that this node's etcd was made to go on without
	flushed     bool   // what K3s wrote until it was Ready, in this life
	keysFlushed bool   // the keys of a master's K3s, in this life
}

// DataLedger knows what became of the site's ledger; *ledger.Ledger does.
type DataLedger interface {
	site.LedgerReader
	Site() ledger.Site
}

func (d *Data) note() string { return filepath.Join(d.StateDir, NoteFile) }

// carryOut does to K3s and its data what was decided, and notes what the data is of from then on.
func (d *Data) carryOut(ctx context.Context, s *site.Snapshot, f fate, spec k3s.Spec) error {
	what := ""
	switch f.do {
	case stops, departs:
		d.Log.Warn("K3s is stopped", "reason", f.why)
		return d.Distro.Stop(ctx)
	case copies:
		d.Log.Warn("K3s is stopped", "reason", f.why)
		one := snapshot.Snapshot{K3s: d.Distro.State().Version, Reason: "before " + f.why, Keep: true}
		if _, err := d.Distro.Copy(ctx, one); err != nil {
			d.Log.Warn("no snapshot of the datastore was taken", "error", err)
			return d.Distro.Stop(ctx)
		}
		return nil
	case wipes:
		kept, err := d.Distro.Wipe(ctx, f.returns)
		if err != nil {
			return fmt.Errorf("wipe this node's Kubernetes data: %w", err)
		}
		d.keysFlushed = false
		what = "data wiped"
		if kept != "" {
			f.why += "; what may still be of worth is in " + kept
		}
		d.Log.Warn("Kubernetes data wiped", "reason", f.why)
	case forgets:
		if err := d.Distro.Stop(ctx); err != nil {
			return err
		}
		what = "K3s started again"
	case resets, restores:
		if err := d.beginEtcdAnew(ctx, f, spec); err != nil {
			return err
		}
		if r := s.State.Replacement; r != nil && f.do == resets {
			d.alone = r.EtcdMember
		}
		if what = "etcd reset to this node alone"; f.do == restores {
			what = "datastore taken from the snapshot"
		}
		d.Log.Warn("this node's etcd goes on alone", "reason", f.why)
	}
	if err := KeepNote(d.note(), f.note); err != nil {
		return err
	}
	if what != "" {
		d.Event("kubernetes", what, f.why)
	}
	return nil
}

// beginEtcdAnew makes this node the only member of its etcd, at whatever address it has then. The former address and the
// former members are forgotten.
func (d *Data) beginEtcdAnew(ctx context.Context, f fate, spec k3s.Spec) error {
	noted, err := ReadNote(d.note())
	if err != nil {
		return err
	}
	noted.Address = netip.Addr{}
	if err := KeepNote(d.note(), noted); err != nil {
		return err
	}
	if f.do == restores {
		err = d.Distro.Restore(ctx, spec, f.why)
	} else {
		spec.Join = ""
		err = d.Distro.ResetCluster(ctx, spec)
	}
	if err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(d.StateDir, EtcdFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("forget the former members of etcd: %w", err)
	}
	return nil
}

// flushKeys has the keys of a server on the disk before etcd counts on it: a power cut that took them would leave the
// others without a majority, and it waiting for them.
func (d *Data) flushKeys(now k3s.State) error {
	if now.CAHash == "" || d.keysFlushed {
		return nil
	}
	err := d.Distro.Flush()
	d.keysFlushed = err == nil
	return err
}

// ready has on the disk what others count on once K3s is Ready, and notes the address that
// Kubernetes knows this node by.
func (d *Data) ready(note Note, address netip.Addr) error {
	if !d.flushed || note.Address != address {
		if err := d.Distro.Flush(); err != nil {
			return err
		}
		d.flushed = true
	}
	note.Address = address
	return KeepNote(d.note(), note)
}

// Disown stops K3s, which would go on in a mesh that is gone, and notes that its data is of a site which has ended.
func (d *Data) Disown(ctx context.Context, site string) error {
	if err := d.Distro.Stop(ctx); err != nil {
		return fmt.Errorf("stop K3s: %w", err)
	}
	noted, err := ReadNote(d.note())
	if err != nil || noted.Epoch == 0 {
		return err
	}
	noted.Site = site
	if err := durable.WriteJSON(d.note(), noted); err != nil {
		return fmt.Errorf("note whose Kubernetes data is here: %w", err)
	}
	return nil
}

// leaveEnded sets aside what is here of the cluster of a site that has ended.
func (d *Data) leaveEnded(ctx context.Context) error {
	noted, err := ReadNote(d.note())
	if err != nil || noted.Site == "" || noted.Site == d.Ledger.Site().ID {
		return err
	}
	data, volumes, err := SetAside(ctx, d.Distro)
	if err == nil {
		err = os.Remove(d.note())
	}
	if err != nil {
		return fmt.Errorf("leave the cluster of site %s: %w", noted.Site, err)
	}
	why := "it was of site " + noted.Site + ", which has ended"
	d.Log.Warn("Kubernetes data set aside", "reason", why, "path", data, "volumes", volumes)
	d.Event("kubernetes", "data set aside", why)
	return nil
}

// SetAside takes this node out of its cluster without deleting anything of a person's, and returns where
// datastore and local volumes are now, "" where there were none.
func SetAside(ctx context.Context, distro k3s.Distro) (data, volumes string, err error) {
	if err = distro.Stop(ctx); err == nil {
		data, err = k3s.SetAside()
	}
	if err == nil {
		volumes, err = distro.Wipe(ctx, false)
	}
	return data, volumes, err
}
