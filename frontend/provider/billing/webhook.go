package billing

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"altmail.se/altmail/cluster/host/admission"
	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/frontend/provider/stripe"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// WebhookPath is where Stripe posts its events.
	WebhookPath = "/billing/stripe"
	// maxBody bounds an event in bytes. An invoice with ten lines has about 20 KB.
	maxBody = 512 << 10
	// refusalAge is how long a refused signature is reported, and how long a genuine event prevents that.
	refusalAge = 24 * time.Hour
)

var (
	errOff      = errors.New("billing is off")
	errMethod   = errors.New("only POST is allowed")
	errTooLarge = errors.New("the event is too large")
	errBody     = errors.New("the body could not be read")
)

// refusals maps errors to statuses. Stripe's dashboard shows their texts to the operator.
var refusals = map[error]int{
	errOff:              http.StatusNotFound,
	errMethod:           http.StatusMethodNotAllowed,
	errTooLarge:         http.StatusRequestEntityTooLarge,
	errBody:             http.StatusBadRequest,
	stripe.ErrSignature: http.StatusBadRequest,
	stripe.ErrTime:      http.StatusBadRequest,
	stripe.ErrNoEvent:   http.StatusBadRequest,
}

// ServeHTTP answers Stripe's webhook. It answers 200 only when the event is committed, or is of no
// use to altmail. Serve it only by HTTPS. It logs neither the body, which names the payer, nor the
// signature's field, which has a part of the secret.
func (s *Service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	err := s.receiveWebhook(w, r)
	if err == nil {
		w.WriteHeader(http.StatusOK)
		return
	}
	if errors.Is(err, stripe.ErrSignature) || errors.Is(err, stripe.ErrTime) {
		s.logRefusal(err)
		s.recordRefusal(r)
	}
	for refusal, status := range refusals {
		if errors.Is(err, refusal) {
			http.Error(w, refusal.Error(), status)
			return
		}
	}
	text := "the event is not stored; repeat it later"
	if errors.Is(err, mailstore.ErrLoginsClosed) {
		text = "the cluster was restored; run altmail billing enable, and repeat the event"
	}
	http.Error(w, text, http.StatusServiceUnavailable)
}

// logRefusal logs a wrong signature at most once a minute, because any stranger can send one.
func (s *Service) logRefusal(err error) {
	minute := s.Now().Unix() / 60
	if s.refusalLogged.Swap(minute) != minute {
		s.Log.Warn("refused a webhook; if Stripe sent it, check the secret (altmail billing enable) and the clock", "err", err)
	}
}

// refusedSignature describes a request that was refused for its signature.
type refusedSignature struct {
	at       time.Time
	endpoint []byte // the sealed record with the secrets of that time
}

// recordRefusal notes a request whose signature was refused. One without any is not from Stripe.
func (s *Service) recordRefusal(r *http.Request) {
	if r.Header.Get(stripe.SignatureHeader) == "" {
		return
	}
	sealed, err := s.Lookup.RecallSealedRecord(lookup.RecordStripe)
	if err != nil {
		s.Log.Warn("could not read the webhook's secrets", "err", err)
		return
	}
	s.refused.Store(&refusedSignature{at: s.Now(), endpoint: sealed})
}

// ListNodeWarnings returns a line of cluster status if this node has lately refused a signature under the
// present secrets. Any stranger can send one, so it returns none while genuine events arrive.
func (s *Service) ListNodeWarnings() []condition.Condition {
	refused := s.refused.Load()
	if refused == nil || s.Now().Sub(refused.at) > refusalAge {
		return nil
	}
	sealed, secretsErr := s.Lookup.RecallSealedRecord(lookup.RecordStripe)
	last, lastErr := s.readLastEvent()
	if secretsErr != nil || lastErr != nil {
		return []condition.Condition{condition.Unreadable.New("webhook", "the state of the webhook cannot be read; run: altmail check")}
	}
	if !bytes.Equal(sealed, refused.endpoint) || s.Now().Sub(last) < refusalAge {
		return nil
	}
	return []condition.Condition{webhookRefused.New("",
		"it has refused the signature of a webhook, and no event has come from Stripe for a day; if Stripe's dashboard "+
			"shows failed deliveries, check the clock, and give the right secret to altmail billing enable")}
}

func (s *Service) receiveWebhook(w http.ResponseWriter, r *http.Request) error {
	if r.Method != http.MethodPost {
		return s.refuseRequest(w, errMethod)
	}
	if r.ContentLength > maxBody {
		return s.refuseRequest(w, errTooLarge)
	}
	signature, err := stripe.ParseSignature(r.Header.Get(stripe.SignatureHeader), s.Now())
	if err != nil {
		return s.refuseRequest(w, err)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	defer clear(body)
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return s.refuseRequest(w, errTooLarge)
	}
	if err != nil {
		return errBody
	}
	conn := admission.FromContext(r.Context())
	conn.RecordRequest()

	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	if err := s.verifySignature(ctx, signature, body); err != nil {
		return err
	}
	s.refused.Store(nil)
	conn.RecordLogin()
	e, err := stripe.ParseEvent(body)
	if err != nil {
		return err
	}
	if err := s.ReceiveEvent(ctx, e); err != nil {
		s.Log.Warn("could not store an event from Stripe, which will repeat it", "event", e.ID, "err", err)
		return err
	}
	if e.Kind != stripe.Ignored {
		s.Log.Info("event from Stripe", "event", e.ID, "kind", e.Kind, "object", e.Object)
	}
	return nil
}

// refuseRequest returns the error for a request that is wrong under any secret. If billing is off as
// far as this node knows, that is errOff.
func (s *Service) refuseRequest(w http.ResponseWriter, refusal error) error {
	hook, err := s.readEndpoint()
	if err != nil {
		return err
	}
	if len(hook.Secrets) == 0 {
		return errOff
	}
	w.Header().Set("Allow", http.MethodPost)
	return refusal
}

// verifySignature checks a body against the secrets that the cluster has now.
func (s *Service) verifySignature(ctx context.Context, signature stripe.Signature, body []byte) error {
	if err := s.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	hook, err := s.readEndpoint()
	if err != nil {
		return err
	}
	if len(hook.Secrets) == 0 {
		return errOff
	}
	return signature.Verify(body, hook.Secrets)
}
