/*
 * A Multiboot guest that fills its memory with random words once, and then prints an empty line at
 * every timer interrupt (55 ms). Guests that boot Linux would have the kernel's pages in common.
 */
        .code32
        .globl  start
        .long   0x1badb002, 2, -(0x1badb002 + 2)

start:  mov     8(%ebx), %ecx           /* KiB of memory above the first MiB */
        sub     $1024, %ecx
        shl     $8, %ecx
        mov     $0x200000, %edi
        rdtsc
        or      $1, %eax
        mov     %eax, %ebx
        mov     %eax, %esi
fill:   mov     %ebx, %eax              /* xorshift32, plus a Weyl sequence that depends on the seed */
        shl     $13, %eax
        xor     %eax, %ebx
        mov     %ebx, %eax
        shr     $17, %eax
        xor     %eax, %ebx
        mov     %ebx, %eax
        shl     $5, %eax
        xor     %ebx, %eax
        mov     %eax, %ebx
        add     %esi, %edx
        add     %edx, %eax
        stosl
        loop    fill

        lgdt    gdtr
        lidt    idtr
        mov     $beat, %eax
        mov     %ax, timer
        mov     $0xfe, %al              /* Mask all interrupts but the timer's. */
        out     %al, $0x21
beat:   mov     $0x1ff000, %esp         /* The interrupt handler never returns. */
        mov     $'\n', %al
        mov     $0x3f8, %dx
        out     %al, %dx
        mov     $0x20, %al              /* End of interrupt */
        out     %al, $0x20
        sti
        hlt

        .balign 8
gdt:    .quad   0, 0x00cf9b000000ffff
idt:    .fill   8, 8, 0
timer:  .word   0, 8, 0x8e00, 0x0010
gdtr:   .word   15
        .long   gdt
idtr:   .word   71
        .long   idt
