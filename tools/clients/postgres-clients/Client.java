import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.ResultSetMetaData;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Types;
import java.time.LocalDate;
import java.util.Arrays;
import java.util.List;
import java.util.Set;

/** Prints the metadata and the results that JDBC gets. Arguments: a URL, and queries. */
public final class Client {
    /** Estimates, which depend on how a server stores its indexes. */
    private static final Set<String> STATISTICS = Set.of("cardinality", "pages");

    /** The driver prepares a statement, and switches to binary values, after five executions. */
    private static final int EXECUTIONS = 7;

    private interface Call {
        ResultSet run() throws SQLException;
    }

    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            System.out.println(connection.isValid(10) + " " + connection.getSchema());
            showMetadata(connection.getMetaData());
            for (String query : List.of(arguments).subList(1, arguments.length)) {
                show(query, () -> describe(connection.createStatement().executeQuery(query)));
            }
            connection.setAutoCommit(false);
            PreparedStatement statement = connection.prepareStatement(
                    "select * from orders where amount >= ? and price < ? and due < ? order by 1");
            statement.setFetchSize(1);
            statement.setBigDecimal(2, new BigDecimal("100000.5"));
            statement.setObject(3, LocalDate.of(2030, 1, 1));
            for (int amount = 0; amount < EXECUTIONS; amount++) {
                statement.setInt(1, amount);
                show("prepared", statement::executeQuery);
            }
            connection.commit();
            connection.setAutoCommit(true);
            write(connection);
        }
    }

    private static void write(Connection connection) throws SQLException {
        Statement plain = connection.createStatement();
        plain.execute("create table stock (id serial primary key, price numeric(8,2), due date)");
        PreparedStatement insert = connection.prepareStatement(
                "insert into stock (price, due) values (?, ?)", Statement.RETURN_GENERATED_KEYS);
        PreparedStatement update =
                connection.prepareStatement("update stock set price = price * 2 where id = ?");
        for (int day = 1; day <= EXECUTIONS; day++) {
            insert.setBigDecimal(1, new BigDecimal("1.005"));
            insert.setObject(2, LocalDate.of(2030, 1, day));
            show("inserted " + insert.executeUpdate(), insert::getGeneratedKeys);
            update.setInt(1, 2 * day);
            update.addBatch();
        }
        System.out.println(Arrays.toString(update.executeBatch()));
        System.out.println(plain.executeUpdate("delete from stock where price < 2"));
        show("stock", () -> describe(plain.executeQuery("select * from stock order by id")));
    }

    private static void showMetadata(DatabaseMetaData metadata) throws SQLException {
        System.out.println(metadata.getDatabaseProductName() + metadata.getDatabaseMajorVersion());
        System.out.println(metadata.getMaxColumnNameLength());
        show("schemas", metadata::getSchemas);
        show("tables", () -> metadata.getTables(null, "public", "%", null));
        show("columns", () -> metadata.getColumns(null, "public", "%", "%"));
        show("primary keys", () -> metadata.getPrimaryKeys(null, "public", "orders"));
        show("indexes", () -> metadata.getIndexInfo(null, "public", "orders", false, true));
        show("imported keys", () -> metadata.getImportedKeys(null, "public", "orders"));
        show("exported keys", () -> metadata.getExportedKeys(null, "public", "orders"));
        show("identifier", () -> metadata.getBestRowIdentifier(null, "public", "orders", 0, false));
        show("procedures", () -> metadata.getProcedures(null, "public", "%"));
        show("functions", () -> metadata.getFunctions(null, "public", "%"));
        // Only domains are compared, because Breccia's tables have no row types.
        show("domains", () -> metadata.getUDTs(null, "public", "%", new int[] {Types.DISTINCT}));
        ResultSet types = metadata.getTypeInfo();
        while (types.next()) {
            if (types.getString("TYPE_NAME").equals("numeric")) {
                System.out.println(types.getInt("DATA_TYPE") + " " + types.getInt("PRECISION"));
            }
        }
    }

    private static ResultSet describe(ResultSet rows) throws SQLException {
        ResultSetMetaData columns = rows.getMetaData();
        for (int at = 1; at <= columns.getColumnCount(); at++) {
            System.out.println(List.of(
                    columns.getTableName(at), columns.getColumnLabel(at), columns.getColumnTypeName(at),
                    columns.getPrecision(at), columns.getScale(at), columns.isNullable(at)));
        }
        return rows;
    }

    private static void show(String title, Call call) throws SQLException {
        System.out.println(title);
        try (ResultSet rows = call.run()) {
            ResultSetMetaData columns = rows.getMetaData();
            while (rows.next()) {
                for (int at = 1; at <= columns.getColumnCount(); at++) {
                    String name = columns.getColumnLabel(at);
                    if (!STATISTICS.contains(name.toLowerCase())) {
                        Object[] cell = {name, columns.getColumnType(at), rows.getObject(at)};
                        System.out.println(Arrays.deepToString(cell));
                    }
                }
            }
        }
    }
}
