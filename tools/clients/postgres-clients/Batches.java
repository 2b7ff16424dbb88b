import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Set;
import java.util.stream.IntStream;

/** Prints the outcomes of JDBC's batches, with and without transactions. Argument: a URL. */
public final class Batches {
    private static final String INSERT = "insert into stock (code) values (?)";

    /** The driver divides a batch of this size with Sync messages. */
    private static final int ROWS = 600;

    public static void main(String[] arguments) throws SQLException {
        for (boolean rewrites : new boolean[] {false, true}) {
            String url = arguments[0] + "&reWriteBatchedInserts=" + rewrites;
            try (Connection connection = DriverManager.getConnection(url)) {
                connection.createStatement().execute("drop table if exists stock");
                connection.createStatement().execute(
                        "create table stock (id serial primary key, code int unique, n int default 1)");
                write(connection);
            }
        }
    }

    private static void write(Connection connection) throws SQLException {
        PreparedStatement insert = connection.prepareStatement(INSERT);
        run(insert, -1, -2, -3);
        run(insert, -4, -5, -1);
        showTotals(connection);

        connection.setAutoCommit(false);
        run(insert, IntStream.range(0, ROWS).toArray());
        Savepoint loaded = connection.setSavepoint();
        run(insert, -6, 7);
        connection.rollback(loaded);
        run(connection.prepareStatement("update stock set n = n + 1 where code = ?"), -1, 7, 7, -6);
        run(connection.prepareStatement(INSERT + " on conflict (code) do update set n = 9"), 8, -7);
        connection.commit();
        showTotals(connection);

        PreparedStatement withKeys = connection.prepareStatement(INSERT, new String[] {"id"});
        run(withKeys, -8, -9, -10);
        // The keys themselves differ, because failed inserts leave other gaps.
        Set<Integer> keys = new HashSet<>();
        for (ResultSet rows = withKeys.getGeneratedKeys(); rows.next(); ) {
            keys.add(rows.getInt(1));
        }
        System.out.println(keys.size() + " keys");
        run(connection.prepareStatement("delete from stock where code < ?"), -8, 100, 100);
        showTotals(connection);
        connection.rollback();
        showTotals(connection);
    }

    private static void run(PreparedStatement statement, int... codes) throws SQLException {
        for (int code : codes) {
            statement.setInt(1, code);
            statement.addBatch();
        }
        try {
            System.out.println(Arrays.toString(statement.executeBatch()));
        } catch (BatchUpdateException error) {
            System.out.println(error.getSQLState() + " " + Arrays.toString(error.getUpdateCounts()));
        }
    }

    private static void showTotals(Connection connection) throws SQLException {
        String query = "select count(*), sum(code * n) from stock";
        try (ResultSet totals = connection.createStatement().executeQuery(query)) {
            totals.next();
            System.out.println(totals.getLong(1) + " rows, checksum " + totals.getLong(2));
        }
    }
}
