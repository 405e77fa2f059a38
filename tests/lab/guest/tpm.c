/*
 * Identifies the VM's TPM 2.0 by a key derived from its storage seed. The identity changes if the
 * TPM's state is lost, in which case libvirt silently manufactures a new TPM.
 */
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

#include "devices.h"

static const uint8_t create_primary[] = {
    0x80, 0x02, 0, 0, 0, 57, 0, 0, 0x01, 0x31,  /* sessions, length, TPM2_CreatePrimary */
    0x40, 0, 0, 0x01,                           /* owner hierarchy */
    0, 0, 0, 9, 0x40, 0, 0, 0x09, 0, 0, 0, 0, 0, /* empty password */
    0, 4, 0, 0, 0, 0,                           /* no sensitive data */
    0, 16, 0, 0x08, 0, 0x0b, 0, 0x04, 0, 0x72,  /* keyed hash, SHA-256, fixed signing key */
    0, 0, 0, 0x05, 0, 0x0b, 0, 0,               /* no policy, HMAC-SHA-256, no unique data */
    0, 0, 0, 0, 0, 0,                           /* no outside data, no PCRs */
};

/* Where the reply has the key's public digest. */
enum { DIGEST_START = 36, DIGEST_END = DIGEST_START + 32 };

void tpm_report(void)
{
    uint8_t reply[1024];
    int tpm = open("/dev/tpm0", O_RDWR);
    if (tpm < 0)
        return;
    if (write(tpm, create_primary, sizeof create_primary) < 0 ||
        read(tpm, reply, sizeof reply) < DIGEST_END) {
        printf("CORRUPT the TPM does not create a key\n");
    } else {
        printf("TPM ");
        for (int i = DIGEST_START; i < DIGEST_END; i++)
            printf("%02x", reply[i]);
        printf("\n");
    }
    close(tpm);
}
