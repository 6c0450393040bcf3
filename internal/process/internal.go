package process

// InternalCommand is the first argument whenever this binary starts itself. It is the hidden parent of the commands that
// are not for people.
const InternalCommand = "internal"
