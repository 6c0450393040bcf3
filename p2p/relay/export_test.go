package relay

import "time"

const MaxCallsPerCaller, CallerRate = maxCallsPerCaller, callerRate

// SetBackoff must be called before Register.
func (l *Listener) SetBackoff(d time.Duration) { l.backoff = d }

func (s *Server) SetMaxMachines(n int) { s.machineSlots.SetLimit(n, 0) }

func (s *Server) Calls() int { return s.callSlots.InUse() }

const SessionsPerToken, CallsPerToken, CallsPerNode = sessionsPerToken, callsPerToken, maxCallsPerMachine
