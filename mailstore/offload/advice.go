package offload

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/minio/minio-go/v7"
)

// addAdvice names the setting that is probably wrong, if the store's answer shows which.
func addAdvice(err error) error {
	answer, _ := errors.AsType[minio.ErrorResponse](err)
	switch {
	case errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("%w; for a store without TLS, begin the address with s3+http://", err)
	case answer.Code == "AuthorizationHeaderMalformed":
		return fmt.Errorf("%w; end the address with the store's region, as ?region=NAME", err)
	case answer.Code == minio.NoSuchBucket:
		return fmt.Errorf("%w; create the bucket in the store first", err)
	case answer.StatusCode == http.StatusForbidden:
		return fmt.Errorf("%w; check the keys, and that they may read, write, list and delete in the bucket", err)
	}
	return err
}
