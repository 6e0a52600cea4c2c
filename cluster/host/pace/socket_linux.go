package pace

import (
	"cmp"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

func (s kernelSocket) callKernel(name string, call func(fd int) error) error {
	raw, err := s.conn.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	if err := raw.Control(func(fd uintptr) { callErr = call(int(fd)) }); err != nil {
		return err
	}
	return os.NewSyscallError(name, callErr)
}

func (s kernelSocket) readSample() (sample, error) {
	var info *unix.TCPInfo
	err := s.callKernel("getsockopt", func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	if err != nil {
		return sample{}, err
	}
	bytes, trip := info.Bytes_received, info.Rcv_rtt
	if s.direction == Out {
		bytes, trip = info.Bytes_acked+uint64(info.Sacked)*uint64(info.Snd_mss), info.Rtt
	}
	return sample{
		bytes:    int64(bytes),
		busy:     time.Duration(info.Busy_time) * time.Microsecond,
		trip:     time.Duration(trip) * time.Microsecond,
		shortest: time.Duration(info.Min_rtt) * time.Microsecond,
	}, nil
}

// setLimit needs no privilege, and works with any congestion control and queueing discipline.
func (s kernelSocket) setLimit(limit int) error {
	return s.callKernel("setsockopt", func(fd int) error {
		if s.direction == In {
			return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, cmp.Or(limit, math.MaxInt32/2))
		}
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, cmp.Or(limit, -1))
	})
}
