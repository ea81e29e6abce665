/* Preloaded into a node, this delays each fdatasync by the milliseconds in the file that SYNC_DELAY_FILE names. */

#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "r");
    if (file) {
        unsigned delay_ms;
        if (fscanf(file, "%u", &delay_ms) == 1) usleep(delay_ms * 1000);
        fclose(file);
    }
    return (int)syscall(SYS_fdatasync, descriptor);
}
