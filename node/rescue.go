package node

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/node/server/access"
	"github.com/muster-edge/muster/node/server/shell"
	"github.com/muster-edge/muster/roles"
)

func (a *Agent) rescueWriter() *rescue.Writer {
	w := &rescue.Writer{
		Identity: a.identity, SiteName: a.tokens.Name(), Relays: a.opts.Config.P2P.Relays, Config: a.configStore,
	}
	if a.bootAssessor != nil {
		w.OEM = a.opts.OEMDir
	}
	return w
}

// rescueFile returns the zero value if the machine has no readable one.
func (a *Agent) rescueFile() (f rescue.File) {
	if a.opts.OEMDir != "" {
		f, _ = rescue.Read(a.opts.OEMDir)
	}
	return f
}

// loadFallbackUsers decides who may use this machine without a ledger. A new one admits the users in its configuration.
// A member admits those of rescue mode, because its configuration may still list a user whom the site has removed.
func (a *Agent) loadFallbackUsers() {
	users, file := map[roles.NodeID]roles.User{}, a.rescueFile()
	if !network.HasID(a.opts.StateDir) {
		users = settings.ConfiguredUsers(a.opts.Config.P2P.Users)
		for _, id := range file.Removed { // before a reset
			delete(users, id)
		}
	} else {
		for id, user := range file.Users {
			users[id] = roles.User{Name: user.Name, Level: user.Role}
		}
	}
	a.fallbackUsers.Store(&users)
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
