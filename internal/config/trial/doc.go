// Package trial lets a machine try a configuration, and take it back by itself.
//
// A machine's configuration is one file, which everything reads when it starts. [Store.Begin] replaces that file and keeps
// the text before beside it. From then on each start counts, and somebody who judges the machine says [Store.Commit] or
// [Store.Rollback]. If nobody does, the third start goes back, so a configuration needs no working network, no agent and no
// person to be got rid of.
//
//	Begin        state.json = what is tried, and the text before     then  the file = the new text
//	RecordStart  counts, and the third one is Rollback
//	Commit       the text before is forgotten
//	Rollback     state.json = the reason     then  the file = the text before     then  state.json = refused
//
// Every step is one renamed file, so a power cut falls between two of them, and the next start finishes what had begun. A
// file that a person has changed meanwhile is never written over.
//
// Stages write to folders below /etc that persist. Of these Begin keeps copies, and [Store.Restore] puts them back while
// the machine starts, before the stages that read them.
package trial
