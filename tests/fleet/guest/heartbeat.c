/* Prints an empty line every 50 ms. The same loop in bash is costly under emulation. */
#include <unistd.h>

int main(void)
{
    while (write(STDOUT_FILENO, "\n", 1) == 1)
        usleep(50000);
    return 1;
}
