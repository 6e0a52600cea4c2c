package export

// keywordSet is a bitmap of the numbers in a keywordTable. An account has at most 1,000 keywords, so
// it needs at most 125 bytes, however long their names are.
type keywordSet string

// keywordTable numbers the keywords of an inventory.
type keywordTable struct {
	names   []string
	numbers map[string]int
}

// encodeSet returns the set of some keywords, and about how many bytes it and the table's new names need.
func (t *keywordTable) encodeSet(names []string) (set keywordSet, memory int) {
	var bitmap []byte
	for _, name := range names {
		n, isKnown := t.numbers[name]
		if !isKnown {
			n = len(t.names)
			t.numbers[name] = n
			t.names = append(t.names, name)
			memory += entryMemory + len(name)
		}
		for len(bitmap) <= n/8 {
			bitmap = append(bitmap, 0)
		}
		bitmap[n/8] |= 1 << (n % 8)
	}
	return keywordSet(bitmap), memory + len(bitmap)
}

// decodeSet returns the keywords of a set, in the order in which the table first saw them.
func (t *keywordTable) decodeSet(set keywordSet) (names []string) {
	for n := range 8 * len(set) {
		if set[n/8]&(1<<(n%8)) != 0 {
			names = append(names, t.names[n])
		}
	}
	return names
}
