// Package spelling finds the name that a mistyped one stands for.
package spelling

// CountEdits returns the Levenshtein distance of two strings.
func CountEdits(a, b string) int {
	// row[j] is the distance between the part of a that has been read and b[:j].
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			inserted := row[j] + 1
			deleted := row[j+1] + 1
			diagonal = row[j+1]
			row[j+1] = min(replaced, inserted, deleted)
		}
	}
	return row[len(b)]
}
