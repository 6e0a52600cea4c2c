//go:build !linux

package pace

import "errors"

func (kernelSocket) readSample() (sample, error) { return sample{}, errors.ErrUnsupported }

func (kernelSocket) setLimit(int) error { return errors.ErrUnsupported }
