package revolve

import (
	"fmt"
	"io"
)

const redacted = "[redacted]"

// Sensitive holds a password or key. The packages fmt, log/slog and encoding/json show it as "[redacted]".
type Sensitive struct {
	// fmt calls no methods of an unexported field, but prints only the address of a *string.
	text *string
}

// Reveal returns the secret itself.
func (s Sensitive) Reveal() string {
	if s.text == nil {
		return ""
	}
	return *s.text
}

// Format prints "[redacted]" for every verb.
func (Sensitive) Format(state fmt.State, _ rune) { io.WriteString(state, redacted) }

// MarshalText returns "[redacted]".
func (Sensitive) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// UnmarshalText stores the secret.
func (s *Sensitive) UnmarshalText(data []byte) error {
	text := string(data)
	s.text = &text
	return nil
}
