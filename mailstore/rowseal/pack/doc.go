// Package pack decodes the compressed summaries that earlier versions wrote: Huffman
// codes for bytes, fixed phrases and copies, chosen by the two preceding bytes. Nothing
// writes this format any more.
package pack
