/* Preloaded by bench/syncs.py. Appends one byte per sync to the file $SYNC_LOG.PID, and delays the
 * syncs of a process by $SYNC_DELAY_MS, one at a time. Writes with O_DSYNC count as syncs: LMDB
 * ends each commit with one. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static void count_and_delay(void) {
    static pthread_mutex_t disk = PTHREAD_MUTEX_INITIALIZER;
    char path[4096];
    snprintf(path, sizeof path, "%s.%d", getenv("SYNC_LOG"), getpid());
    int log = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (write(log, ".", 1) != 1) abort();
    close(log);
    pthread_mutex_lock(&disk);
    usleep(1000 * atoi(getenv("SYNC_DELAY_MS")));
    pthread_mutex_unlock(&disk);
}

#define ORIGINAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

#define WRAP_SYNC(name)            \
    int name(int fd) {             \
        count_and_delay();         \
        return ORIGINAL(name)(fd); \
    }

#define WRAP_WRITE(name, offset_type)                                     \
    ssize_t name(int fd, const void *data, size_t size, offset_type at) { \
        if (fcntl(fd, F_GETFL) & O_DSYNC) count_and_delay();              \
        return ORIGINAL(name)(fd, data, size, at);                        \
    }

WRAP_SYNC(fsync)
WRAP_SYNC(fdatasync)
WRAP_SYNC(syncfs)
WRAP_WRITE(pwrite, off_t)
WRAP_WRITE(pwrite64, off64_t)
