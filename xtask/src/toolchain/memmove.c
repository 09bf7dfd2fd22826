// Replaces musl's memcpy and memmove through the linker's --wrap.
//
// On amd64, musl uses string instructions, which start slowly and copy backward one byte at a time. Rust copies many
// small values, and they took a quarter of the allocator's time.

typedef __SIZE_TYPE__ size_t;

#define BLOCK(size) typedef char block##size __attribute__((vector_size(size), aligned(1), may_alias))
BLOCK(1); BLOCK(2); BLOCK(4); BLOCK(8); BLOCK(16); BLOCK(32); BLOCK(64);

// Copies `size` to 2 * `size` bytes. Both ends are read before either is written, so the ranges may overlap.
#define COPY_ENDS(size) { \
    block##size head = *(const block##size *)from, tail = *(const block##size *)(from + length - size); \
    *(block##size *)to = head; \
    *(block##size *)(to + length - size) = tail; \
}

void *__wrap_memmove(char *to, const char *from, size_t length) {
    if (length <= 32) {
        if (length >= 16) COPY_ENDS(16)
        else if (length >= 8) COPY_ENDS(8)
        else if (length >= 4) COPY_ENDS(4)
        else if (length >= 2) COPY_ENDS(2)
        else if (length == 1) COPY_ENDS(1)
    } else if (length <= 64) COPY_ENDS(32)
    else if (length <= 128) COPY_ENDS(64)
    else if ((size_t)to - (size_t)from >= length) {
        block64 tail = *(const block64 *)(from + length - 64);
        for (size_t at = 0; at < length - 64; at += 64) {
            block64 block = *(const block64 *)(from + at);
            *(block64 *)(to + at) = block;
        }
        *(block64 *)(to + length - 64) = tail;
    } else {
        // The destination starts inside the source.
        block64 head = *(const block64 *)from;
        for (size_t end = length; end > 64; end -= 64) {
            block64 block = *(const block64 *)(from + end - 64);
            *(block64 *)(to + end - 64) = block;
        }
        *(block64 *)to = head;
    }
    return to;
}

void *__wrap_memcpy(char *to, const char *from, size_t length) __attribute__((alias("__wrap_memmove")));
