/* The devices whose contents must survive both a migration and a cold boot. */
#pragma once
#include <stdint.h>

/* Takes over the first `kib` KiB of the first `count` virtio disks. */
void disks_open(uint64_t count, uint64_t kib);
/* Writes the next `count` blocks of every disk. Returns the number of faults. */
uint64_t disks_write(uint64_t count);
/* Verifies every block of every disk. Returns the number of faults. */
uint64_t disks_check(void);
/* Prints a DISK line for every disk written since the last call. */
void disks_report(uint64_t boot_id);

/* Prints a TPM line, if the VM has a TPM. */
void tpm_report(void);
