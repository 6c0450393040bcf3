package node

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/node/server/access"
	"github.com/muster-edge/muster/node/server/shell"
)

func (a *Agent) rescueWriter() *rescue.Writer {
	w := &rescue.Writer{Identity: a.identity, Relays: a.opts.Config.P2P.Relays, Config: a.configStore}
	if a.bootAssessor != nil {
		w.OEM = a.opts.OEMDir
	}
	return w
}

// sshServer returns the server behind `muster ssh`. The logins of a package installation belong to the machine's owner.
func (a *Agent) sshServer() access.SSHServer {
	if a.bootAssessor == nil {
		return access.SystemSSH
	}
	return shell.Server{Identity: a.identity, RunDir: a.opts.RunDir}
}

// auditEntries returns the audit logs of the agent and of the rescue service, oldest entry first.
func (a *Agent) auditEntries(context.Context, api.Empty) ([]api.AuditEntry, error) {
	all, err := a.audit.Entries()
	if err != nil || a.opts.OEMDir == "" {
		return all, err
	}
	rescued, err := access.NewAuditLog(rescue.AuditDir(a.opts.OEMDir), a.log).Entries()
	if len(rescued) > 0 {
		all = append(all, rescued...)
		slices.SortStableFunc(all, func(a, b api.AuditEntry) int { return a.Time.Compare(b.Time) })
	}
	return all, err
}
