// Compares memmove.c with the C library's memmove, for every length and overlap up to several blocks.

#include <stdio.h>
#include <string.h>

#include "memmove.c"

int main(void) {
    char original[1024], expected[1024], actual[1024];
    for (size_t at = 0; at < sizeof original; at++) original[at] = (char)(at % 251);
    for (size_t length = 0; length <= 330; length++) {
        for (size_t to = 0; to <= 680; to++) {
            memcpy(expected, original, sizeof original);
            memcpy(actual, original, sizeof original);
            memmove(expected + to, expected + 341, length);
            void *result = __wrap_memmove(actual + to, actual + 341, length);
            if (result != actual + to || memcmp(expected, actual, sizeof actual) != 0) {
                printf("%zu bytes from 341 to %zu\n", length, to);
                return 1;
            }
        }
    }
    return 0;
}
