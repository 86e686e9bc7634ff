package config

import (
	"fmt"
	"strings"
)

// rules maps each error code to a constant description of the broken rule. Logs, events and read-only APIs show only
// this text, because an Error's Message, Hint and Excerpt may quote a secret from the document.
var rules = map[string]string{
	CodeSyntax:     "this is not valid YAML",
	CodeTooLarge:   "the document is too large",
	CodeTooDeep:    "values are nested too deeply",
	CodeDocuments:  "the file has more than one YAML document",
	CodeDuplicate:  "a key appears twice",
	CodeUnknownKey: "this key is unknown",
	CodeType:       "the value has the wrong type",
	CodeMissing:    "a key is missing",
	CodeEmpty:      "a key has no value",
	CodeChoice:     "the value is not one of those allowed",
	CodeRange:      "the value is out of range",
	CodeDuration:   "this is not a duration",
	CodeSize:       "this is not a size",
	CodeShare:      "this is not a percentage",
	CodeAddress:    "this address cannot be used",
	CodeNetwork:    "this is not a network",
	CodeText:       "the text is not valid here",
	CodeYAML:       "this feature of YAML is not supported",
	CodeAlias:      "the alias has no anchor before it",
	CodeName:       "this is not a valid name",
	CodeSection:    "this setting belongs in the node's own file",
	CodeVariable:   "a variable cannot be used",
	CodeInclude:    "the file cannot be included",

	CodeRouteListener: "the route matches no listener that has routes",
	CodeRouteAction:   "a route needs exactly one action",
	CodeRoutePool:     "the pool does not exist",
	CodeFilterUnknown: "the filter does not exist",
	CodeFilter:        "a setting of the filter is not valid",
	CodeMatch:         "the condition of the route is not valid",
	CodeRouteAnswer:   "the redirect or response is not valid",
	CodeRetry:         "the retry settings contradict each other",
	CodePromote:       "promote does not fit the split of its route",
	CodeFilterOrder:   "the filters of the route are in the wrong order",

	CodeTLSNeeded:    "the listener needs certificates",
	CodeTLSRefused:   "the listener's protocol has no TLS",
	CodeListenerPool: "the listener's pool does not fit its protocol",
	CodeBindTwice:    "the address is bound twice",
	CodeOtherSetting: "the setting does not fit the listener's protocol",
	CodeACME:         "the settings for certificates by ACME are not valid",

	CodeCheckKind:    "the health check is not valid",
	CodeHash:         "the hash settings are not valid",
	CodeSticky:       "the sticky settings are not valid",
	CodeFailover:     "the settings for a failover are not valid",
	CodeBackendTwice: "the backend is listed twice",
	CodeKeyPair:      "a client certificate needs both cert and key",
	CodeWeights:      "every weight is 0",
	CodeServerName:   "no server name is set for verifying the backend's certificate",
	CodeDiscover:     "the discovery settings are not valid",
	CodeProxyHeader:  "the setting does not work with the PROXY header",

	CodeClusterKey:  "the cluster has no key",
	CodeNodeAddress: "the node has no address that peers can reach",
	CodePath:        "the path is not valid",
	CodeCacheShare:  "a shared cache or limit needs a cluster",
	CodeTrace:       "the settings for tracing are not valid",

	CodeFileRead:    "the file cannot be read",
	CodeFileContent: "the content of the file is not valid",
	CodeFilePair:    "the key does not belong to the certificate",

	CodeServiceBind:     "the service needs its own address",
	CodeServiceNAT:      "this setting does not fit the service's forward mode",
	CodeServicePool:     "the service cannot use this pool",
	CodeServiceFastpath: "the service needs the fast path",
	CodeFragments:       "listeners or services that share an address treat fragments differently",
}

// Public returns the error without any values from the document: its position, its code and the rule that was broken.
func (e *Error) Public() string {
	rule, known := rules[e.Code]
	switch {
	case e.Fatal:
		return e.place() + e.Message
	case e.Variable != "":
		rule = "variable " + e.Variable + " has no value"
	case e.Code == noteCode:
		rule = "this is probably a mistake; `lbd validate` says why"
	case !known:
		rule = "the configuration is not valid"
	}
	return e.place() + e.Code + " " + rule
}

// maxPublic bounds how many errors Errors.Public lists.
const maxPublic = 10

// Public lists the errors as Error.Public does, in one line, with "; " between them.
func (es Errors) Public() string {
	var parts []string
	for i, e := range es {
		if i == maxPublic {
			parts = append(parts, fmt.Sprintf("and %d more", len(es)-i))
			break
		}
		parts = append(parts, e.Public())
	}
	return strings.Join(parts, "; ")
}
