package clusterkit

import (
	"crypto/md5"
	"crypto/sha256"
	"encoding/binary"
	"hash/fnv"
	"strings"
)

const slotCount = 16384

// keyHash maps the hash tag of a key to one of count partitions.
type keyHash func(tag []byte, count uint64) uint64

// keyHashes has the functions that proto/vectors/key_hash.json defines, except xxh3-64.
var keyHashes = map[string]keyHash{
	"crc16-slots": func(tag []byte, count uint64) uint64 {
		return uint64(crc16(tag)%slotCount) * count / slotCount
	},
	"fnv1a32": func(tag []byte, count uint64) uint64 {
		hash := fnv.New32a()
		hash.Write(tag)
		return uint64(hash.Sum32()) % count
	},
	"md5-be32": func(tag []byte, count uint64) uint64 {
		digest := md5.Sum(tag)
		return uint64(binary.BigEndian.Uint32(digest[:])) % count
	},
	"sha256-be32": func(tag []byte, count uint64) uint64 {
		digest := sha256.Sum256(tag)
		return uint64(binary.BigEndian.Uint32(digest[:])) % count
	},
}

func (h keyHash) partition(key string, count int) int {
	return int(h([]byte(hashTag(key)), uint64(count)))
}

// hashTag returns the text between the first '{' and the next '}', or the whole key if it has no tag.
func hashTag(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, closed := strings.Cut(rest, "}"); closed && tag != "" {
		return tag
	}
	return key
}

// crc16 computes CRC-16/XMODEM.
func crc16(data []byte) (crc uint16) {
	for _, b := range data {
		crc ^= uint16(b) << 8
		for range 8 {
			crc = crc<<1 ^ (crc>>15)*0x1021
		}
	}
	return crc
}
