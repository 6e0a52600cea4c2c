// Package lan simulates a faulty network on one machine. Each host is a network
// namespace with one TUN device. A switch in this process forwards IP packets and can
// block, delay, drop, duplicate or reorder them, separately for each pair of hosts and
// direction. A host's link can have a limited rate and a queue. The package needs neither
// netem nor firewall rules.
//
// Namespaces are anonymous and exist only while a process or the Network uses them, so
// even a killed harness leaves none behind. To inspect one: nsenter
// --net=/proc/PID/ns/net.
package lan
