/* checkpoint MODE FILE...: rank N opens the Nth FILE, which are one file on different mounts.
 *
 * The ranks write an array in which word I has the value I + STEP * WORDS, for two steps. After each step, every rank checks all of it.
 * regions      each rank writes a contiguous part
 * collective   the ranks' blocks alternate, and the library exchanges them before it writes
 * independent  the same without an exchange, so the library reads, changes and writes whole ranges under fcntl locks
 */
#include <mpi.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A block has 47,008 bytes, so neighbours share pages. A rank's blocks exceed a chunk of 4 MiB. */
enum { BLOCK_WORDS = 5876, BLOCKS = 100, OWN_WORDS = BLOCK_WORDS * BLOCKS };

int main(int argc, char **argv) {
    int rank, ranks;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    const int words = OWN_WORDS * ranks;
    int64_t *buffer = malloc(words * sizeof *buffer);
    if (argc != 2 + ranks || !buffer) MPI_Abort(MPI_COMM_WORLD, 2);
    const int run = strcmp(argv[1], "regions") ? BLOCK_WORDS : OWN_WORDS;

    MPI_Datatype own;
    MPI_Type_vector(OWN_WORDS / run, run, run * ranks, MPI_INT64_T, &own);
    MPI_Type_commit(&own);
    /* By default, one rank of each host would do all collective writes. */
    MPI_Info hints;
    MPI_Info_create(&hints);
    MPI_Info_set(hints, "cb_config_list", "*:*");
    MPI_File file;
    MPI_File_set_errhandler(MPI_FILE_NULL, MPI_ERRORS_ARE_FATAL);
    MPI_File_open(MPI_COMM_WORLD, argv[2 + rank], MPI_MODE_CREATE | MPI_MODE_RDWR, hints, &file);

    for (int step = 0; step < 2; step++) {
        for (int i = 0; i < OWN_WORDS; i++) buffer[i] = (i / run * ranks + rank) * run + i % run + step * words;
        MPI_File_set_view(file, rank * run * sizeof *buffer, MPI_INT64_T, own, "native", hints);
        (strcmp(argv[1], "collective") ? MPI_File_write : MPI_File_write_all)(file, buffer, OWN_WORDS, MPI_INT64_T, MPI_STATUS_IGNORE);
        /* MPI would ask for a sync here. Coherent mounts need none. */
        MPI_Barrier(MPI_COMM_WORLD);

        memset(buffer, 0xff, words * sizeof *buffer);
        MPI_File_set_view(file, 0, MPI_INT64_T, MPI_INT64_T, "native", hints);
        MPI_File_read(file, buffer, words, MPI_INT64_T, MPI_STATUS_IGNORE);
        for (int i = 0; i < words; i++) {
            if (buffer[i] == i + step * words) continue;
            fprintf(stderr, "rank %d, step %d: word %d is %lld\n", rank, step, i, (long long)buffer[i]);
            MPI_Abort(MPI_COMM_WORLD, 1);
        }
        MPI_Barrier(MPI_COMM_WORLD);
    }
    MPI_File_sync(file);
    MPI_File_close(&file);
    printf("verified %d words\n", words);
    return MPI_Finalize();
}
