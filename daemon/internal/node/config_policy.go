package node

// Every way to change the configuration has a kind, and the table `policy` says which rules each kind must pass. A dry run
// has the kind of its command, and an upgrade ends with a reload. config_review.go applies the table.

// editKind says where a change of the configuration comes from.
type editKind uint8

const (
	validateEdit    editKind = iota + 1 // `lbd validate`, for which nothing runs yet
	startEdit                           // a start with an edited file
	reloadEdit                          // `lbctl config reload`, SIGHUP, or the last step of an upgrade
	diskEdit                            // files that the configuration names have changed on this node's disk
	followEdit                          // this node shares a change of followed files, which takes no place in the history
	diffEdit                            // `lbctl config diff`, which previews a reload or an apply
	applyEdit                           // `lbctl config apply`
	putEdit                             // `lbctl config put`
	backendEdit                         // a command for a backend of the shared configuration
	backendFileEdit                     // the same for the file of a single node
	registerEdit                        // the same for a registered backend
	adoptEdit                           // `lbctl config adopt`
	releaseEdit                         // `lbctl config release`
	rollbackEdit                        // `lbctl config rollback`
	abandonEdit                         // a rollback of an unconfirmed change
	restoreEdit                         // `lbctl cluster restore`
	revertEdit                          // the time to confirm a change has passed
	revisionEdit                        // a revision or a list of backends that the cluster has committed, or a peer's dry run
	poolsEdit                           // a Go program sets its pools
	discoveryEdit                       // discovery has found other backends
	editKinds
)

// rule is a kind of harm. Only new harm counts, so a fault never blocks its own repair. Messages have this order.
type rule uint8

const (
	unloadedEditRule  rule = iota // the file has an edit that the change would lose
	refusalRule                   // see config_refusals.go
	noListenersRule               // the text has neither listeners nor services
	undonePutRule                 // a file conflicts with what `lbctl config put` wrote
	certificateRule               // a certificate has expired, or is not valid yet
	fatalNoteRule                 // a note says that requests will fail, as in a loop of redirects
	lostHostRule                  // a routed host loses its certificate
	emptiedListRule               // a list that blocks has become empty
	lostRoutesRule                // an HTTP listener has no route left
	hiddenRouteRule               // a route takes all requests of another file's route
	discoveryFileRule             // the discovery of a working pool names a file that cannot be read
	strandedRule                  // traffic is left without a working backend
	undoneRenewalRule             // a certificate or revocation list is older than the one in use
	rules
)

// verdict says what happens to an edit that breaks a rule.
type verdict uint8

const (
	undecided verdict = iota
	skip              // the rule is not checked
	report            // the edit goes ahead
	force             // the edit needs --force
	reject            // the edit fails, also with --force
)

// policy has a verdict for each kind and rule. Its columns are the rules, in their order.
//
//   - A start, a revert and a revision reject nothing, or nodes would disagree or serve nothing. A start only prefers the text
//     that ran last to one without listeners. A revision is probed to learn which backends are ready.
//   - A text that was stored may have refusals, which the status names.
//   - A rollback keeps the files, and `put` accepts older ones.
//   - A changed file that breaks a rule keeps its previous content, and the other files apply.
var policy = [editKinds][rules]verdict{
	//           unloaded, refusal, listeners, put, certificate, note, host, list, routes, hidden, discovery, stranded, renewal
	validateEdit:    {skip, reject, skip, skip, report, report, skip, skip, skip, skip, skip, skip, skip},
	startEdit:       {skip, skip, reject, skip, report, report, report, report, report, report, report, report, skip},
	reloadEdit:      {skip, reject, force, skip, force, force, force, force, force, force, force, force, skip},
	diskEdit:        {skip, reject, skip, skip, force, skip, force, force, skip, skip, skip, skip, skip},
	followEdit:      {skip, reject, skip, skip, force, force, force, force, skip, skip, skip, skip, force},
	diffEdit:        {skip, reject, force, force, force, force, force, force, force, force, force, force, force},
	applyEdit:       {skip, reject, force, force, force, force, force, force, force, force, force, force, force},
	putEdit:         {skip, reject, skip, skip, force, force, force, force, skip, skip, skip, skip, skip},
	backendEdit:     {skip, reject, skip, skip, skip, skip, skip, skip, skip, skip, skip, force, skip},
	backendFileEdit: {reject, reject, skip, skip, skip, skip, skip, skip, skip, skip, skip, force, skip},
	registerEdit:    {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, force, skip},
	adoptEdit:       {reject, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip},
	releaseEdit:     {skip, reject, force, skip, force, force, force, force, force, force, force, force, skip},
	rollbackEdit:    {skip, skip, force, skip, force, force, force, force, force, force, force, force, skip},
	abandonEdit:     {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, force, skip},
	restoreEdit:     {skip, skip, force, skip, force, force, force, force, force, force, force, force, skip},
	revertEdit:      {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip},
	revisionEdit:    {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, report, skip},
	poolsEdit:       {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip},
	discoveryEdit:   {skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip, skip},
}

// stops reports whether a broken rule keeps an edit from taking effect.
func (v verdict) stops(isForced bool) bool {
	return v != skip && v != report && (v != force || !isForced)
}

// hasNotes reports whether the result of an edit lists the notes that it adds.
func (k editKind) hasNotes() bool { return policy[k][fatalNoteRule] != skip }

// isConfirmable reports whether an edit supports --confirm.
func (k editKind) isConfirmable() bool {
	return k == applyEdit || k == putEdit || k == backendEdit || k == rollbackEdit
}

// adopts reports whether an edit moves the objects from the file to the shared configuration.
func (k editKind) adopts() bool { return k == adoptEdit || k == restoreEdit }

// replaces reports whether an edit overwrites the shared configuration instead of modifying it.
func (k editKind) replaces() bool { return k == applyEdit || k == rollbackEdit || k == restoreEdit }

// makesRevision reports whether an edit creates a revision of the shared configuration that takes a place in its history.
func (k editKind) makesRevision() bool { return k.isConfirmable() || k.adopts() }
