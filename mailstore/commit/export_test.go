package commit

// ProposeBytes lets external tests propose a command that no public method builds.
var ProposeBytes = (*Writer).proposeBytes
