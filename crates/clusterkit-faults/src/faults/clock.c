/* Changes the time that a process sees. The library is loaded by LD_PRELOAD. It replaces `clock_gettime`,
 * `gettimeofday` and `time` in the vDSO, the page of kernel functions in each process, with jumps to its own
 * functions. So it also affects callers that do not use libc. The environment variable CLUSTERKIT_CLOCK
 * names the file with the current settings. */
#define _GNU_SOURCE
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

constexpr int64_t BILLION = 1'000'000'000;
constexpr int OFFSET_SAMPLES = 8;
constexpr int64_t UNCHANGED = INT64_MAX;

/* Settings of the clock. Since the true time `since`, when the clock was `ahead` of the true time, it has
 * run at another rate. `wall` is added to the time of day. All times are in nanoseconds. `version` is odd
 * during a change. */
struct setting {
    volatile int64_t version, since, ahead, parts_per_million, wall;
};

static struct setting *setting;

/* How far each true clock is ahead of the true monotonic clock, or UNCHANGED for a clock that the library
 * leaves alone. With these offsets, a single reading is enough for every clock. They are measured once, so
 * the process doesn't notice if the machine is suspended or its wall clock is set. */
static int64_t offsets[CLOCK_TAI + 1];

/* Reads the true time with a system call, since the function of libc may use the changed vDSO. */
static long ask(long clock, struct timespec *time) {
    long result;
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(SYS_clock_gettime), "D"(clock), "S"(time)
                     : "rcx", "r11", "memory");
    return result;
}

static int64_t nanos(const struct timespec *time) { return time->tv_sec * BILLION + time->tv_nsec; }

/* Returns how far the clock is ahead, and stores the true monotonic time of that moment in `now`. The time
 * is read between the two checks of the version, because settings of another moment could make the clock
 * go backwards. */
static int64_t ahead(bool is_wall, struct timespec *now) {
    int64_t version, ahead;
    do {
        version = __atomic_load_n(&setting->version, __ATOMIC_ACQUIRE);
        ask(CLOCK_MONOTONIC, now);
        int64_t passed = nanos(now) - setting->since;
        ahead = setting->ahead + passed * setting->parts_per_million / 1'000'000 + (is_wall ? setting->wall : 0);
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
    } while (version % 2 || version != __atomic_load_n(&setting->version, __ATOMIC_ACQUIRE));
    return ahead;
}

/* Measures `offsets`. An interruption makes a sample too large, so the smallest sample counts. */
static void measure_offsets(void) {
    struct timespec monotonic, time;
    for (int clock = 0; clock <= CLOCK_TAI; clock++) {
        offsets[clock] = UNCHANGED;
        if (clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) continue;
        for (int sample = 0; sample < OFFSET_SAMPLES; sample++) {
            if (ask(CLOCK_MONOTONIC, &monotonic) || ask(clock, &time)) break;
            int64_t offset = nanos(&time) - nanos(&monotonic);
            if (offset < offsets[clock]) offsets[clock] = offset;
        }
    }
}

static int our_clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock < 0 || clock > CLOCK_TAI || offsets[clock] == UNCHANGED) return (int)ask(clock, time);
    bool is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE || clock == CLOCK_TAI;
    int64_t changed = ahead(is_wall, time);
    changed += nanos(time) + offsets[clock];
    time->tv_sec = changed / BILLION;
    time->tv_nsec = changed % BILLION;
    return 0;
}

static int our_gettimeofday(struct timeval *time, [[maybe_unused]] void *zone) {
    struct timespec now;
    our_clock_gettime(CLOCK_REALTIME, &now);
    if (time) {
        time->tv_sec = now.tv_sec;
        time->tv_usec = now.tv_nsec / 1000;
    }
    return 0;
}

static time_t our_time(time_t *time) {
    struct timespec now;
    our_clock_gettime(CLOCK_REALTIME, &now);
    if (time) *time = now.tv_sec;
    return now.tv_sec;
}

/* Replaces `syscall` of libc. Rust's threads wait with absolute deadlines, which the kernel needs in true
 * time. */
long syscall(long number, ...) {
    va_list list;
    long a[6], result;
    struct timespec now, until;
    va_start(list, number);
    for (int at = 0; at < 6; at++) a[at] = va_arg(list, long);
    va_end(list);
    if (setting && number == SYS_futex && (a[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && a[3]) {
        int64_t changed = nanos((struct timespec *)a[3]) - ahead((a[1] & FUTEX_CLOCK_REALTIME) != 0, &now);
        until.tv_sec = changed > 0 ? changed / BILLION : 0;
        until.tv_nsec = changed > 0 ? changed % BILLION : 0;
        a[3] = (long)&until;
    }
    register long r10 __asm__("r10") = a[3], r8 __asm__("r8") = a[4], r9 __asm__("r9") = a[5];
    __asm__ volatile("syscall"
                     : "=a"(result)
                     : "a"(number), "D"(a[0]), "S"(a[1]), "d"(a[2]), "r"(r10), "r"(r8), "r"(r9)
                     : "rcx", "r11", "memory");
    if (result > -4096 && result < 0) {
        errno = (int)-result;
        return -1;
    }
    return result;
}

[[noreturn]] static void fail(const char *why) {
    fprintf(stderr, "error: cannot change the clock: %s\n", why);
    _exit(1);
}

/* Writes the instructions: mov rax, target; jmp rax */
static void jump(unsigned char *from, void *target) {
    unsigned char code[12] = {0x48, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xe0};
    memcpy(code + 2, &target, sizeof target);
    memcpy(from, code, sizeof code);
}

static void *target(const char *name) {
    if (!strcmp(name, "__vdso_clock_gettime")) return our_clock_gettime;
    if (!strcmp(name, "__vdso_gettimeofday")) return our_gettimeofday;
    if (!strcmp(name, "__vdso_time")) return our_time;
    return nullptr;
}

[[gnu::constructor]] static void begin(void) {
    const char *path = getenv("CLUSTERKIT_CLOCK");
    if (!path) return;
    int file = open(path, O_RDONLY);
    setting = file < 0 ? MAP_FAILED : mmap(nullptr, sizeof *setting, PROT_READ, MAP_SHARED, file, 0);
    if (setting == MAP_FAILED) fail(path);
    close(file);
    measure_offsets();

    unsigned char *base = (unsigned char *)getauxval(AT_SYSINFO_EHDR);
    if (!base) fail("there is no vDSO");
    ElfW(Ehdr) *head = (ElfW(Ehdr) *)base;
    ElfW(Phdr) *segments = (ElfW(Phdr) *)(base + head->e_phoff);
    ElfW(Dyn) *dynamic = nullptr;
    size_t size = 0;
    for (int at = 0; at < head->e_phnum; at++) {
        if (segments[at].p_type == PT_DYNAMIC) dynamic = (ElfW(Dyn) *)(base + segments[at].p_offset);
        if (segments[at].p_type == PT_LOAD) size = segments[at].p_offset + segments[at].p_memsz;
    }
    ElfW(Sym) *symbols = nullptr;
    const char *names = nullptr;
    for (; dynamic && dynamic->d_tag != DT_NULL; dynamic++) {
        if (dynamic->d_tag == DT_SYMTAB) symbols = (ElfW(Sym) *)(base + dynamic->d_un.d_ptr);
        if (dynamic->d_tag == DT_STRTAB) names = (const char *)base + dynamic->d_un.d_ptr;
    }
    size = (size + 4095) / 4096 * 4096;
    if (!symbols || !names) fail("the vDSO has no symbols");
    if (mprotect(base, size, PROT_READ | PROT_WRITE | PROT_EXEC)) fail("the vDSO is not writable");
    int changed = 0;
    /* The table of names follows directly after the symbols. */
    for (ElfW(Sym) *symbol = symbols; (const char *)(symbol + 1) <= names; symbol++) {
        void *ours = target(names + symbol->st_name);
        if (!ours || !symbol->st_value) continue;
        jump(base + symbol->st_value, ours);
        changed++;
    }
    mprotect(base, size, PROT_READ | PROT_EXEC);
    if (!changed) fail("the vDSO has no clock functions");
}
