#!/bin/bash
# A host starts on all that release 0.4.0 had stored. It gives the same answers, every recovery point has its
# contents, and a VM with UEFI and a TPM boots from the oldest one.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/released-stores.sh"
start_on_stores_of 552b6ca3
