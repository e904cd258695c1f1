package revolve

import (
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"runtime"
	"strings"
	"time"
	"unicode/utf16"
)

const (
	defaultAddress = "http://127.0.0.1:7800"
	defaultTimeout = 10 * time.Second
)

// Options says where the cluster is and how to authenticate. An empty field takes its value from the
// environment variable that the command line reads too.
type Options struct {
	// Addresses lists the nodes, such as "https://node-1:7800" (REVOLVE_ADDR, separated by commas).
	Addresses []string
	// Token is the API token (REVOLVE_TOKEN).
	Token string `json:"-"`
	// TokenFile holds the token, and is read again for each request (REVOLVE_TOKEN_FILE).
	TokenFile string
	// CACertFile holds the cluster's CA certificate, and is read again for each request (REVOLVE_CACERT).
	// The default is the system's trust store.
	CACertFile string
	// ClientCertFile holds the client certificate, and is read again for each connection (REVOLVE_CLIENT_CERT).
	// A client that follows the feed renews it.
	ClientCertFile string
	// ClientKeyFile holds that certificate's key (REVOLVE_CLIENT_KEY). The default is ClientCertFile.
	ClientKeyFile string
	// Timeout limits the wait for a response, and for a cluster that is electing a leader. The default is 10 seconds.
	Timeout time.Duration
	// Logger receives retries and changes of login. The default is [slog.Default].
	Logger *slog.Logger

	// anonymous ignores the token in the environment.
	anonymous bool
}

// Format prints the options without the token.
func (o Options) Format(state fmt.State, _ rune) {
	fmt.Fprintf(state, "revolve.Options{Addresses: %q, TokenFile: %q}", o.Addresses, o.TokenFile)
}

// resolve fills in the defaults and validates the result.
func (o Options) resolve() (Options, error) {
	if o.Token == "" && o.TokenFile == "" && !o.anonymous {
		o.Token, o.TokenFile = os.Getenv("REVOLVE_TOKEN"), os.Getenv("REVOLVE_TOKEN_FILE")
	}
	o.CACertFile = cmp.Or(o.CACertFile, os.Getenv("REVOLVE_CACERT"))
	o.ClientCertFile = cmp.Or(o.ClientCertFile, os.Getenv("REVOLVE_CLIENT_CERT"))
	o.ClientKeyFile = cmp.Or(o.ClientKeyFile, os.Getenv("REVOLVE_CLIENT_KEY"), o.ClientCertFile)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	addresses := cmp.Or(strings.Join(o.Addresses, ","), os.Getenv("REVOLVE_ADDR"), defaultAddress)
	o.Addresses = nil
	for text := range strings.SplitSeq(addresses, ",") {
		address, err := parseAddress(strings.TrimSpace(text))
		if err != nil {
			return Options{}, err
		}
		o.Addresses = append(o.Addresses, address)
	}
	_, err := o.readToken("")
	return o, err
}

// readToken returns "" if the client has no token, and last while the token file is missing or empty.
func (o Options) readToken(last string) (string, error) {
	token := o.Token
	if token == "" {
		if o.TokenFile == "" {
			return "", nil
		}
		var err error
		if token, err = readTokenFile(o.TokenFile, last); err != nil {
			return "", err
		}
	}
	token = strings.TrimSpace(token)
	if token == "" || !isPrintableASCII(token) {
		return "", invalidOptions("copy it again", "the token is empty, or has characters that a header cannot hold")
	}
	return token, nil
}

func newTLSConfig(certificate *clientCertificate) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if certificate == nil {
		return config, nil
	}
	config.GetClientCertificate = certificate.load
	_, err := config.GetClientCertificate(nil)
	return config, err
}

func parseAddress(text string) (string, error) {
	address, err := url.Parse(text)
	if err != nil || address.Hostname() == "" || (address.Scheme != "http" && address.Scheme != "https") ||
		address.User != nil || strings.Trim(address.Path, "/")+address.RawQuery+address.Fragment != "" {
		// The address may hold a password, so the message does not quote it.
		return "", invalidOptions("check REVOLVE_ADDR", "an address is not of the form `https://node-1:7800`")
	}
	if address.Scheme == "http" && !isLoopback(address.Hostname()) {
		message := fmt.Sprintf("the token would be sent in plain text to `%s`", text)
		return "", &Error{Code: CodePlaintext, Message: message, Remedy: "use https:// instead of http://"}
	}
	return (&url.URL{Scheme: address.Scheme, Host: address.Host}).String(), nil
}

func isPrintableASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' })
}

func isLoopback(host string) bool {
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

func readTokenFile(path, last string) (string, error) {
	if info, err := os.Stat(path); err == nil && runtime.GOOS != "windows" && info.Mode().Perm()&0o007 != 0 {
		return "", invalidOptions("chmod 600 "+path, "`%s` holds a secret, and every user of this host can access it", path)
	}
	content, err := os.ReadFile(path)
	if err != nil && (last == "" || !os.IsNotExist(err)) {
		return "", invalidOptions("check REVOLVE_TOKEN_FILE", "failed to read the token file: %v", err)
	}
	return cmp.Or(strings.TrimSpace(decodeText(content)), last), nil
}

// decodeText honours the byte order marks that Windows editors (UTF-8) and PowerShell (UTF-16LE) write.
func decodeText(content []byte) string {
	text := string(content)
	if strings.HasPrefix(text, "\xff\xfe") && len(content)%2 == 0 {
		units := make([]uint16, len(content)/2)
		for i := range units {
			units[i] = binary.LittleEndian.Uint16(content[2*i:])
		}
		text = string(utf16.Decode(units))
	}
	return strings.TrimPrefix(text, "\ufeff")
}

func invalidOptions(remedy, format string, arguments ...any) error {
	return &Error{Code: CodeInvalidOptions, Message: fmt.Sprintf(format, arguments...), Remedy: remedy}
}
