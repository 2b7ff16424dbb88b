sources:
  - {name: shop, schema: public, tables: [{name: orders}]}
models:
  - name: sales
    description: Orders with their customers
    columns:
      - name: id
        description: The order
        data_tests: [unique, not_null]
      - name: customer
        data_tests:
          - relationships: {arguments: {to: ref('customers'), field: id}}
snapshots:
  - name: history
    relation: source('shop', 'orders')
    config: {unique_key: id, strategy: timestamp, updated_at: changed}
